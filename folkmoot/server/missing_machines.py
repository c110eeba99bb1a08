"""Detects at startup that the log creates resources whose machine types are not registered.

Pure: no I/O, no clock, no randomness.

A server must stop when it applies such an entry. Scanning the log at startup shows the operator the
reason at once, before any client is served.

A resource is created by the first command that names it. If the name was used earlier, only
applying the log can show whether a command creates it again. The scan skips that case, and the
server stops at that entry if necessary.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from folkmoot.core.errors import BadCommand, RemoteProtocolError
from folkmoot.core.protocol.batch import Batch, Group, Kind
from folkmoot.core.protocol.client_frames import DIRECTORY, decode_operations
from folkmoot.core.protocol.fault_record import Fault
from folkmoot.core.state.machine_faults import MachineMissing, Unserved
from folkmoot.core.state.multiplexer import Multiplexer
from folkmoot.core.state.resources.resource_types import UnknownType

_BY_NAME = (b"\x93\x94", b"\x94\x94")
"""The MessagePack prefixes of a command that refers to its resource by name: an array of 3 or 4
items whose first item is an array of 4. The name follows, as a string.
"""
_TEXT = frozenset([*range(0xA0, 0xC0), 0xD9, 0xDA, 0xDB])
_OPEN = b"\x93\x00\xa4open\x94"


class MissingMachines:
    """Finds resources of unregistered types that the log creates after the restored snapshot."""

    def __init__(self, state: Multiplexer) -> None:
        self._directory = state.directory
        self._index = state.index
        self._seen: set[str] = set()
        """The resource names seen in the log so far."""
        self._found: list[Unserved] = []

    def reading(self, batches: Iterable[Batch]) -> Iterator[Batch]:
        """Yield the batches unchanged, scanning each for resources of unregistered types."""
        for batch in batches:
            if batch.first_index > self._index and _may_name(batch.data):
                index = batch.first_index
                for group in batch.groups:
                    if group.kind == Kind.COMMANDS and _may_name(group.payload):
                        self._scan_group(group, index)
                    index += group.count
                batch.release()
            yield batch

    def check(self, known: Iterable[Fault]) -> None:
        """Raise MachineMissing for the resources found, except those with a `known` fault."""
        broken = {(one.index, one.resource_id) for one in known}
        missing = [
            one for one in self._found if (one.fault.index, one.fault.resource_id) not in broken
        ]
        if missing:
            raise MachineMissing(missing)

    def _scan_group(self, group: Group, index: int) -> None:
        try:
            operations = decode_operations(group.payload)
        except RemoteProtocolError:
            return  # a malformed group is never applied
        for at, (reference, name, args, *_) in enumerate(operations, index):
            if type(reference) is list:
                self._check_reference(reference[:3], Fault.unserved(at, at))
            elif reference == DIRECTORY and name == "open" and len(args) == 4:
                self._check_reference(args[:3], Fault.unserved(at, DIRECTORY))

    def _check_reference(self, reference: list[object], fault: Fault) -> None:
        name, kind, version = reference
        if type(name) is not str or type(kind) is not str or type(version) is not int:
            return
        if name in self._seen or self._directory.named(name) is not None:
            return
        self._seen.add(name)
        try:
            self._directory.types.check_type(kind, version)
        except UnknownType as error:
            self._found.append(Unserved(name, kind, error.here, fault))
        except BadCommand:
            return  # every server rejects this command, so it creates nothing


def _may_name(data: bytes) -> bool:
    """Return whether these bytes may contain a command that refers to its resource by name.

    Most commands use an ID, and decoding them all would take as long as applying them.
    """
    for head in _BY_NAME:
        at = data.find(head)
        while at >= 0:
            if at + 2 < len(data) and data[at + 2] in _TEXT:
                return True
            at = data.find(head, at + 1)
    return _OPEN in data
