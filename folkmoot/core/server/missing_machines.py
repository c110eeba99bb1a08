"""Machines that a server lacks for the resources that its log makes: told before it begins.

Pure: no I/O, no clock, no randomness. A server that lacks a machine stops where the log makes a
resource of that type. It can know so when it reads its log at the start, and then it serves no
client in between, and the operator sees the reason at once.

A resource is made by the first command that names it. Whether that one will make it only applying
tells for certain: where its name was used before it is passed over here, and applying it stops the
server if need be.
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
"""How a command begins that names its resource: a list of 3 or 4, with a list of 4 in it, which
begins with a text.
"""
_TEXT = frozenset([*range(0xA0, 0xC0), 0xD9, 0xDA, 0xDB])
_OPEN = b"\x93\x00\xa4open\x94"


class MissingMachines:
    """The resources that the log makes behind a restored state, and that no machine is here for."""

    def __init__(self, state: Multiplexer) -> None:
        self._directory = state.directory
        self._index = state.index
        self._seen: set[str] = set()
        """Names that the log uses."""
        self._found: list[Unserved] = []

    def reading(self, batches: Iterable[Batch]) -> Iterator[Batch]:
        """Pass batches on, and look at what they name."""
        for batch in batches:
            if batch.first_index > self._index and _may_name(batch.data):
                index = batch.first_index
                for group in batch.groups:
                    if group.kind == Kind.COMMANDS and _may_name(group.payload):
                        self._look_at(group, index)
                    index += group.count
                batch.release()
            yield batch

    def check(self, known: Iterable[Fault]) -> None:
        """Raise MachineMissing, unless what was found is known to be broken anyway."""
        broken = {(one.index, one.resource_id) for one in known}
        missing = [
            one for one in self._found if (one.fault.index, one.fault.resource_id) not in broken
        ]
        if missing:
            raise MachineMissing(missing)

    def _look_at(self, group: Group, index: int) -> None:
        try:
            operations = decode_operations(group.payload)
        except RemoteProtocolError:
            return  # none of them will be applied
        for at, (reference, name, args, *_) in enumerate(operations, index):
            if type(reference) is list:
                self._look_at_name(reference[:3], Fault.unserved(at, at))
            elif reference == DIRECTORY and name == "open" and len(args) == 4:
                self._look_at_name(args[:3], Fault.unserved(at, DIRECTORY))

    def _look_at_name(self, reference: list[object], fault: Fault) -> None:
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
            return  # it is refused everywhere


def _may_name(data: bytes) -> bool:
    """Whether a command in these bytes may name its resource.

    Most do not, and to decode them all would take as long as to apply them.
    """
    for head in _BY_NAME:
        at = data.find(head)
        while at >= 0:
            if at + 2 < len(data) and data[at + 2] in _TEXT:
                return True
            at = data.find(head, at + 1)
    return _OPEN in data
