"""Checksums of what clients see of custom resources: the results of commands, and events.

Pure: no I/O, no clock, no randomness.

Members compare the checksums of each round (core/replica/maintenance/result_comparison.py). They
are not replicated state, and no snapshot has them.

A difference stops a server, so a checksum ignores whatever may differ between correct machines:

- Order, of the items of a list or dict, of events within an entry, and of the bytes of a string.
  A set iterates differently in each process, and so may a dict that was restored from a snapshot.
  A machine may also encode such a collection itself.
- The value of a float, also one that is printed in a string. Its last bits depend on the platform
  and on the order of a sum, and any rounding has boundaries at which they would show.
- The class, message and data of a rejection, which may contain the address of an object.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from functools import wraps
from hashlib import blake2b, shake_128
from typing import Any, Protocol

from folkmoot.core.errors import CommandError
from folkmoot.core.protocol.codec import unpack
from folkmoot.core.state.applying.answers import carry
from folkmoot.core.state.resources.resource import Resource

RESOURCES_MAX = 16_384
"""The most resources that get a checksum in one round. Those that are used first get one."""
FLOATS_LEVEL = 10
"""Below this level, a member may run 0.10.0, whose checksums include rounded floats."""
_FLOAT = b"~"
_PRINTED_FLOAT = re.compile(rb"-?(?<!\d)(?<!\d\.)\d++(?:\.\d++(?!\.\d)|(?=e[-+]\d))(?:e[-+]\d++)?")
"""Does not match within a sequence of three or more numbers, such as an IP address."""
_WEIGHTS = shake_128(b"first").digest(256), shake_128(b"second").digest(256)
"""Two arbitrary weights for each byte value. Their sums over a string ignore its order."""


class _Entry(Protocol):
    """The part of `EntryContext` that this module reads."""

    index: int
    resource: Resource
    machine_context: Any

    @property
    def folkmoot_level(self) -> int: ...


class ResultChecksums:
    """Sums the hashes of each custom resource's results and events, from `begin` on."""

    def __init__(self, types: Iterable[str]) -> None:
        self.types = frozenset(types)
        """The names of the custom types."""
        self.entry: _Entry | None = None
        """The context of the entry that is being applied, which sets this."""
        self.since: int | None = None
        """The log index after which the sums begin, or None while nothing is recorded."""
        self.sums: dict[int, int] = {}
        """The checksums, by resource ID."""
        self.incomparable: set[int] = set()
        """The resources in `sums` that had a float below `FLOATS_LEVEL`."""
        self.first_index: int | None = None
        """The index of the first entry that contributed to `sums`."""

    def begin(self, since: int | None) -> None:
        """Start new sums after the log index `since`, or stop recording if that is None."""
        self.since, self.sums, self.first_index = since, {}, None
        self.incomparable = set()

    def recording(self, command: Callable[..., object]) -> Callable[..., object]:
        """Wrap a custom machine's command, so that built-in machines pay nothing for checksums."""

        @wraps(command)
        def recorded(machine: object, context: object, *args: object) -> object:
            entry = self.entry
            # Dry runs have another context. Members may differ in which of those they make.
            if self.since is None or entry is None or context is not entry.machine_context:
                return command(machine, context, *args)
            try:
                result = command(machine, context, *args)
            except CommandError:
                self._add(entry, [b"rejected"], has_float=False)
                raise
            content = _canonical(carry(result)[0])
            self._add(entry, [content], has_float=_FLOAT in content)
            return result

        return recorded

    def add_event(self, event: bytes, sessions: Iterable[int]) -> None:
        """Add an encoded event that the current resource has published to `sessions`."""
        if self.since is not None and self.entry is not None:
            content = _canonical(unpack(event))
            digest = _hash(content)
            outputs = [b"%d to %d" % (digest, session) for session in sessions]
            self._add(self.entry, outputs, has_float=_FLOAT in content)

    def _add(self, entry: _Entry, outputs: Iterable[bytes], *, has_float: bool) -> None:
        resource_id = entry.resource.id
        if resource_id in self.sums or len(self.sums) < RESOURCES_MAX:
            added = sum(_hash(b"%d %b" % (entry.index, output)) for output in outputs)
            self.sums[resource_id] = (self.sums.get(resource_id, 0) + added) % 2**64
            self.first_index = self.first_index or entry.index
            if has_float and entry.folkmoot_level < FLOATS_LEVEL:
                self.incomparable.add(resource_id)


def _canonical(value: Any) -> bytes:
    """Describe plain data, without the differences that the module's docstring lists."""
    kind = type(value)
    if kind is list:
        return b"[%b]" % b",".join(sorted(map(_canonical, value)))
    if kind is dict:
        items = (b"%b:%b" % (_canonical(key), _canonical(one)) for key, one in value.items())
        return b"{%b}" % b",".join(sorted(items))
    if kind is str or kind is bytes:
        data, floats = _PRINTED_FLOAT.subn(b"", value.encode() if kind is str else value)
        sums = sum(data.translate(_WEIGHTS[0])), sum(data.translate(_WEIGHTS[1]))
        return b"'%d %d'" % sums + _FLOAT * floats
    if kind is float:
        return _FLOAT
    return b"%a" % (value,)


def _hash(data: bytes) -> int:
    return int.from_bytes(blake2b(data, digest_size=8).digest())
