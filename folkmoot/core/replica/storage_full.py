"""Room on the disk and in memory: when commands are refused before it runs out, and which go on.

Pure: no I/O, no clock, no randomness. `core/replica/replica.py` drives it and looks at both;
`core/replica/command_gate.py` asks it what to take of a client's frame.

A server that cannot write its log stops, and so does one without memory, at each start again, as it
needs the same for the same state. So that it need not come to that, a disk with less than
`storage.reserve_bytes` free is LOW, and memory with less than `storage.memory_reserve_bytes`. While
either of the LEADER's is low every server refuses its own clients' commands with StorageFull,
except those that free something (`frees` in core/state/machine.py). Reads, events, signs of life,
sessions and ticks go on, and so does whatever is on its way: that is what the reserve is for, and
what is freed on the disk becomes room by compaction, which needs some itself.

What a server has taken from its clients before may be more than the reserve. So the leader looks at
it again when it proposes it, its own and what others forward, and puts markers there, too. Once a
quarter of the disk's reserve is SPENT it also does so for large commands that free, such as one
that names a value to remove: their log would take the room of the compaction that they need.

The leader alone decides, as all that is written comes from it: it tells the others. A server that
hears nothing more takes the leader to have room again, and a new leader looks at its own: so a lost
frame can let commands through for a moment, but can never keep them out.

A frame of which nothing frees is refused as a whole. Nothing of it reaches the log and its
sequences stay free, so a client that tries again and again does not make the log grow. Where some
of it frees, the others are replaced by markers (see core/replica/admission.py), which are answered
with StorageFull. So is all of a frame that may have been sent before:

    1. S proposes a client's commands 5..6; the connection breaks before they are answered
    2. the client resumes its session at T, whose leader's disk is low by now, and sends 5..6 again
    3. T cannot refuse what S may have brought into the log; a marker under the same sequence is
       safe, as the first of the two to be applied is the only one (§6.3)
"""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import partial
from operator import and_
from typing import TYPE_CHECKING, ClassVar

import attrs

from folkmoot.core.batch import COMMANDS_HEADER, Group
from folkmoot.core.client_frames import DIRECTORY, EXISTING, decode_operations
from folkmoot.core.replica.admission import marked
from folkmoot.core.space_shortage import CLEAR_FACTOR, Shortage, Supply
from folkmoot.core.state.resource_directory import TOGETHER
from folkmoot.core.trace import TraceEvent
from folkmoot.core.types import NodeId
from folkmoot.transport.codec import pack

if TYPE_CHECKING:
    from folkmoot.core.state.multiplexer import Multiplexer

LOOK_S = 1.0
"""Disk and memory are looked at no more often than this, if little is written."""
LOOK_BYTES = 4 << 20
"""So much is written at most between two looks; or an eighth of a reserve, if that is less."""
ENTRY_BYTES = 4 << 10
"""Memory that an entry may take when it is applied, whatever its size: as much as a new lock."""
HEARD_FOR_S = 5 * LOOK_S
"""So long the leader's word holds. It repeats it at every look."""
SMALL_BYTES_MAX = 1 << 10
"""While the reserve is spent, no command with larger arguments is taken."""


@attrs.frozen
class ReserveChanged(TraceEvent):
    """The disk or the memory of this server is low now, or is not any more."""

    severity: ClassVar[str] = "warning"
    low: bool
    free_bytes: int
    reserve_bytes: int
    supply: Supply = Supply.DISK

    def __str__(self) -> str:
        name = self.supply.name.lower()
        found = f"{self.free_bytes} bytes are free, the reserve is {self.reserve_bytes}"
        if self.low:
            return f"the {name} is low: {found}; commands are refused while this server leads"
        return f"the {name} has room again: {found}"


@attrs.frozen
class NoRoomToCompact(TraceEvent):
    """The disk is so low that deleting does not help any more."""

    severity: ClassVar[str] = "warning"
    free_bytes: int
    needed_bytes: int

    def __str__(self) -> str:
        return (
            f"{self.free_bytes} bytes are free on the disk, and a compaction needs "
            f"{self.needed_bytes} to begin: deleting keys frees nothing now. Make room on the disk"
        )


@attrs.define
class Reserve:
    """The part of one supply (disk or memory) of this server that is to stay free.

    - `shortage` is set exactly while it is low.
    """

    supply: Supply
    node_id: NodeId
    reserve_bytes: int
    free_bytes: int | None = None
    """As the last look found it; None before the first, and where the system does not say."""
    shortage: Shortage | None = None
    _margin_bytes: float = attrs.field(init=False)
    """So much more ends a shortage. It goes by the setting, however the reserve grows."""

    def __attrs_post_init__(self) -> None:
        self._margin_bytes = (CLEAR_FACTOR - 1) * self.reserve_bytes

    def looked(self, free_bytes: int) -> ReserveChanged | None:
        """Take what a look found; return what has changed by it."""
        was_low = self.shortage is not None
        is_low = free_bytes < self.reserve_bytes + (self._margin_bytes if was_low else 0)
        self.free_bytes = free_bytes
        found = free_bytes, self.reserve_bytes, self.supply
        is_spent = free_bytes < self.reserve_bytes - self._margin_bytes
        self.shortage = Shortage(self.node_id, *found, is_spent) if is_low else None
        return ReserveChanged(is_low, *found) if is_low != was_low else None


class Reserves:
    """The state of the disk and the memory here, and of the leader's.

    - What another server said counts while it leads in the term in which it said so, and for
      HEARD_FOR_S.
    """

    def __init__(self, node_id: NodeId, reserve_bytes: int, memory_reserve_bytes: int = 0) -> None:
        self.disk = Reserve(Supply.DISK, node_id, reserve_bytes)
        self.memory = Reserve(Supply.MEMORY, node_id, memory_reserve_bytes)
        least = min(filter(None, (reserve_bytes, memory_reserve_bytes)), default=math.inf)
        self._look_bytes = min(LOOK_BYTES, least // 8)
        self.shortage: Shortage | None = None
        """What is low here; the disk, if both are."""
        self._look_at = -math.inf
        self._unlooked_bytes = 0
        self._has_warned = False
        self._must_tell = False
        self._told_term = 0
        self._heard: Shortage | None = None
        self._heard_term = 0
        self._heard_until = -math.inf

    # here

    def wrote(self, size_bytes: int, entries: int) -> bool:
        """So much more is on its way to the disk, and into the state; say whether to look now."""
        self._unlooked_bytes += size_bytes
        if self.memory.reserve_bytes:
            self._unlooked_bytes += ENTRY_BYTES * entries
        return self._unlooked_bytes >= self._look_bytes

    def wants_look(self, now: float) -> bool:
        """Whether it is time to look at the disk and the memory."""
        return now >= self._look_at or self._unlooked_bytes >= self._look_bytes

    def looked(
        self, free_bytes: int, now: float, memory_bytes: int | None = None, coming: int = 0
    ) -> list[ReserveChanged]:
        """Take what a look found; return what has changed by it.

        `free_bytes` are those of the disk; `memory_bytes` None: the system does not say. So many
        entries are `coming`: in the log, and not applied here yet.
        """
        was_low = self.shortage is not None
        changes = [self.disk.looked(free_bytes)]
        if memory_bytes is not None:
            changes.append(self.memory.looked(max(memory_bytes - ENTRY_BYTES * coming, 0)))
        self.shortage = self.disk.shortage or self.memory.shortage
        self._look_at, self._unlooked_bytes = now + LOOK_S, 0
        self._must_tell = self._must_tell or was_low or self.shortage is not None
        return [change for change in changes if change is not None]

    def warning(self, needed_bytes: int) -> NoRoomToCompact | None:
        """Say, once in a shortage, that the disk has less free than a compaction needs to begin."""
        low = self.disk.shortage
        if low is None:
            self._has_warned = False
        elif low.free_bytes < needed_bytes and not self._has_warned:
            self._has_warned = True
            return NoRoomToCompact(low.free_bytes, needed_bytes)
        return None

    def deadline(self) -> float:
        """When to look even if nothing happens: only what is low has to be watched."""
        return self._look_at if self.shortage is not None else math.inf

    def status(self) -> dict[str, object]:
        """What an operator wants to know, as plain data."""
        return {
            "free_bytes": self.disk.free_bytes,
            "reserve_bytes": self.disk.reserve_bytes,
            "low": self.disk.shortage is not None,
            "memory_free_bytes": self.memory.free_bytes,
            "memory_reserve_bytes": self.memory.reserve_bytes,
            "memory_low": self.memory.shortage is not None,
        }

    # among the servers

    def peer_up(self) -> None:
        """A member came up, which may not have heard."""
        self._must_tell = self._must_tell or self.shortage is not None

    def must_tell(self, term: int) -> bool:
        """Whether the leader of `term`, which this server is, has something to tell the others.

        They are taken to be told.
        """
        must = self._must_tell or (term != self._told_term and self.shortage is not None)
        self._must_tell, self._told_term = False, term
        return must

    def heard(self, term: int, shortage: Shortage | None, now: float) -> None:
        """Another server, as the leader of `term`, has said what it is short of."""
        if term >= self._heard_term:  # else it comes late, and a newer leader has spoken
            self._heard, self._heard_term, self._heard_until = shortage, term, now + HEARD_FOR_S

    def of_leader(self, leader: NodeId | None, term: int, now: float) -> Shortage | None:
        """The shortage of another server that leads, if it is known to have one."""
        heard = self._heard
        if heard is None or now >= self._heard_until:
            return None
        return heard if (heard.node_id, self._heard_term) == (leader, term) else None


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
