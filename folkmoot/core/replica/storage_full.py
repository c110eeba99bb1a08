"""Which commands are accepted while the cluster is short of disk space or memory.

Pure: no I/O, no clock, no randomness. `core/budget/` decides when there is a shortage.

During a shortage every server rejects its clients' commands with StorageFull, except those that
free something (`frees` in core/state/machine.py). Reads, events, keep-alives, sessions and ticks
continue: the reserve exists for them, and for the compaction that turns deletes into space.

Commands accepted earlier may exceed the reserve, so the leader filters them again when it proposes
them. If a disk that the majority needs is full, it also rejects large commands that free, such as
one that names a value to remove: their log would take the space of the compaction that they need.

A frame of which nothing frees is refused as a whole. Nothing of it reaches the log and its
sequences stay free, so a client that tries again and again does not make the log grow. Where some
of it frees, the others are replaced by markers (see core/replica/serving/admission.py), which are
answered with StorageFull. So is all of a frame that may have been sent before:

    1. S proposes a client's commands 5..6; the connection breaks before they are answered
    2. the client resumes its session at T, whose leader's disk is low by now, and sends 5..6 again
    3. T cannot refuse what S may have brought into the log; a marker under the same sequence is
       safe, as the first of the two to be applied is the only one (§6.3)
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from operator import and_
from typing import TYPE_CHECKING

from folkmoot.core.protocol.batch import COMMANDS_HEADER, Group
from folkmoot.core.protocol.client_frames import DIRECTORY, EXISTING, decode_operations
from folkmoot.core.protocol.space_shortage import Shortage, Supply
from folkmoot.core.replica.serving.admission import marked
from folkmoot.core.state.resources.directory import TOGETHER
from folkmoot.transport.codec import pack

if TYPE_CHECKING:
    from folkmoot.core.state.multiplexer import Multiplexer

SMALL_BYTES_MAX = 1 << 10
"""While a needed disk is full, no command with larger arguments is taken."""


def sift_late(group: Group, shortage: Shortage, state: Multiplexer) -> Group:
    """Return what the leader proposes of a frame that was taken before it was short of room."""
    if group.decoded is None:
        group.decoded = decode_operations(group.payload)
    session = state.sessions.get(COMMANDS_HEADER.unpack_from(group.payload)[0])
    opened = {} if session is None else session.opened
    is_freeing = partial(state.directory.is_freeing, opened=opened, opening=set(), may_come=True)
    is_spent = shortage.is_spent and shortage.supply is Supply.DISK

    def is_taken(operation: list[object]) -> bool:
        is_too_large = is_spent and len(pack(operation[2])) > SMALL_BYTES_MAX
        return not is_too_large and is_freeing(operation)

    taken = sift(group, shortage, is_taken, is_new=False)
    assert taken is not None, "all of a frame was refused that was taken before"
    return taken


def sift(
    group: Group, shortage: Shortage, is_freeing: Callable[[list[object]], bool], *, is_new: bool
) -> Group | None:
    """What is taken of a client's frame while there is no room; None: it is refused as a whole.

    `is_new`: nothing of it was sent before. What is asked by name is done only if the resource
    exists then: it may be made by a command that is on its way, and to make it here takes room.
    """
    operations = group.decoded
    assert operations is not None, f"a frame of {group.count} commands is not decoded"
    taken = [is_freeing(operation) for operation in operations]
    useful = [one[:2] != [DIRECTORY, TOGETHER] for one in operations]
    if is_new and not any(map(and_, taken, useful)):
        return None
    marker = shortage.marker()
    changed = {at: marker for at, one in enumerate(taken) if not one}
    for at, (reference, *rest) in enumerate(operations):
        if taken[at] and type(reference) is list:
            name, type_name, _, config = reference
            changed[at] = [[name, type_name, EXISTING, config], *rest]
    return marked(group, changed) if changed else group
