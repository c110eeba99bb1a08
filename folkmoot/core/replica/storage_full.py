"""Which commands are accepted while the cluster is short of disk space or memory.

Pure: no I/O, no clock, no randomness. `core/budget/` decides when there is a shortage.

During a shortage, every server rejects its clients' commands with StorageFull, except those that
free something (`frees` in core/state/machine.py). Reads, events, keep-alives, sessions and ticks
continue: the reserve exists for them, and for the compaction that reclaims deleted data.

Commands that were accepted before the shortage could exceed the reserve, so the leader filters
again when it proposes. If a disk that a quorum needs is full, the leader even rejects large
commands that free space, such as one that names a value to remove. Logging them would use up the
space that compaction needs.

A frame in which no command frees anything is refused whole. It uses no log space and no sequence
numbers, so a client's retries do not make the log grow. In a mixed frame, each rejected command is
replaced by a marker entry that fails with StorageFull (serving/admission.py). Markers are also used
for a frame that may have been sent before:

1. Server S proposes a client's commands 5..6. The connection breaks before they are answered.
2. The client resumes its session on server T and resends 5..6. By now there is a shortage.
3. T cannot refuse the frame, because the first copy may still commit. Markers with the same
   sequence numbers are safe: only the copy that is applied first takes effect (§6.3).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from operator import and_
from typing import TYPE_CHECKING

from folkmoot.core.protocol.batch import COMMANDS_HEADER, Group
from folkmoot.core.protocol.client_frames import DIRECTORY, EXISTING, decode_operations
from folkmoot.core.protocol.codec import pack
from folkmoot.core.protocol.space_shortage import Shortage, Supply
from folkmoot.core.replica.serving.admission import marked
from folkmoot.core.state.resources.directory import MARKERS

if TYPE_CHECKING:
    from folkmoot.core.state.multiplexer import Multiplexer

SMALL_BYTES_MAX = 1 << 10
"""The size limit for a command's arguments while a disk that a quorum needs is full."""


def sift_late(group: Group, shortage: Shortage, state: Multiplexer) -> Group:
    """On the leader, reject the accepted commands that cannot be stored during a shortage.

    Each command that frees nothing is replaced by an entry that only returns StorageFull. If a disk
    that a quorum needs is full, so is each command whose arguments exceed SMALL_BYTES_MAX.
    """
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
    assert taken is not None, "an accepted frame cannot be refused whole"
    return taken


def sift(
    group: Group, shortage: Shortage, is_freeing: Callable[[list[object]], bool], *, is_new: bool
) -> Group | None:
    """Filter a frame of commands during a shortage, or return None to refuse the whole frame.

    Each command that frees nothing is replaced by an entry that only returns StorageFull.

    Only a frame that `is_new`, meaning that none of it was sent before, can be refused whole.

    A command that addresses its resource by name is rewritten to run only if the resource exists
    when it is applied. Creating it would use space, but a command in flight may still create it.
    """
    operations = group.decoded
    assert operations is not None, f"a frame of {group.count} commands is not decoded"
    taken = [is_freeing(operation) for operation in operations]
    useful = [one[0] != DIRECTORY or one[1] not in MARKERS for one in operations]
    if is_new and not any(map(and_, taken, useful)):
        return None
    marker = shortage.marker()
    changed = {at: marker for at, one in enumerate(taken) if not one}
    for at, (reference, *rest) in enumerate(operations):
        if taken[at] and type(reference) is list:
            name, type_name, _, config = reference
            changed[at] = [[name, type_name, EXISTING, config], *rest]
    return marked(group, changed) if changed else group
