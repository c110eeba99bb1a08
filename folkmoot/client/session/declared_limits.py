"""Lends the limits of a client's proxies, such as `bounds=`, to its proxies that have none.

Pure: no I/O, no clock, no randomness.

The servers give a command without a limit the one that a write last stored. Until a declared limit
is stored, the client must supply it. Any thread may call these methods: each step that changes or
copies a table is one C call.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any
from weakref import ref

from folkmoot.core.protocol.arguments import STORING_COMMANDS, limits_in
from folkmoot.core.protocol.codec import pack

_ENCODED_COMMANDS = {kind: tuple(map(pack, names)) for kind, names in STORING_COMMANDS.items()}
"""The encoded names of the commands that store limits. A name follows the head of its body."""


class DeclaredLimits:
    """The limits of the live handles of one resource, and which of them a write has stored."""

    __slots__ = ("_commands", "_is_one_limit", "_stored", "by_handle")

    def __init__(self, type_name: str) -> None:
        self._commands = _ENCODED_COMMANDS[type_name]
        self._is_one_limit = type_name == "counter"  # both bounds are one argument
        self.by_handle: dict[ref[Any], dict[str, Any]] = {}
        """The limits of each live handle that has any, oldest first."""
        self._stored: set[tuple[str, Any]] = set()

    def declare(self, handle: object, arguments: Mapping[str, Any]) -> None:
        """Lend a handle's limits for as long as it lives."""
        limits = {name: one for name, one in limits_in(arguments).items() if type(one) is int}
        if limits:
            older = [*self.by_handle.values()]
            self._stored.intersection_update([item for one in older for item in one.items()])
            if older[-1:] != [limits]:  # a different limit may have been stored over this one
                self._stored.difference_update(limits.items())
            self.by_handle[ref(handle, self.by_handle.pop)] = limits

    def is_superseded(self, handle: object) -> bool:
        """Return whether a handle has limits, and a newer handle has limits too."""
        return ref(handle) in [*self.by_handle][:-1]

    def added_to(self, arguments: Mapping[str, Any]) -> Mapping[str, Any]:
        """Return a handle's arguments, with the newest value of each that it omits, if unstored."""
        decided = {*arguments}
        for limits in reversed([*self.by_handle.values()]):
            if self._is_one_limit and decided:
                break
            newest = {name: one for name, one in limits.items() if name not in decided}
            if not self._stored.issuperset(newest.items()):
                arguments = {**newest, **arguments}
            decided.update(newest)
        return arguments

    def storing(
        self, arguments: Mapping[str, Any], body: bytes, head_bytes: int = 0
    ) -> Callable[[], object]:
        """Return a C function that records the success of an encoded command."""
        stored = arguments.items() if body.startswith(self._commands, head_bytes) else ()
        return partial(self._stored.update, stored)

    def forget_stored(self) -> None:
        """Lend all limits again, because the cluster may have removed the resource as idle."""
        self._stored.clear()
