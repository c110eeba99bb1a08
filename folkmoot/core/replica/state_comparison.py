"""Members compare their states, so that one that has come to differ is noticed (known bug J8).

Pure: no I/O, no clock, no randomness. Driven by `core/replica/replica.py`. Nothing here goes into
the log, and nothing that is found changes what a server does: it is told to operators.

Log time is divided into ROUNDS. Behind the first batch of a round, which is the same batch for all,
each member takes the digests of some resources and sends them to the others. Which resources
follows from the round, so all take the same ones, and each has its turn. Digests are compared only
where they are of the same entry, and of the same version of a machine.

A whole state cannot be read within one turn. So of a large resource only the size is compared, and
a member that runs out of time sends fewer digests.
"""

from __future__ import annotations

import hashlib
import zlib
from collections.abc import Mapping
from itertools import islice
from typing import TYPE_CHECKING, ClassVar

import attrs

from folkmoot.core.levels import calls_of
from folkmoot.core.replica.member_frames import DIGESTS_MAX, Digests, encode_digests
from folkmoot.core.state.resource import Resource
from folkmoot.core.trace import TraceEvent
from folkmoot.core.types import NodeId

if TYPE_CHECKING:
    from folkmoot.core.replica.replica import Replica

ROUND_MS = 5000
ROUND_WORK_S = 0.005
"""No further resource is begun after so long."""
STATE_BYTES_MAX = 1 << 20
"""A resource that stores more is large."""
ROUNDS_KEPT = 4
"""A member that is further behind than this is not compared with."""
REMEMBERED_MAX = 1024
"""Resources that are remembered to differ, and to be too large."""


@attrs.frozen
class StatesDiffer(TraceEvent):
    """A resource is not the same here and on another member."""

    severity: ClassVar[str] = "error"
    resource: str
    member: NodeId
    index: int

    def __str__(self) -> str:
        return (
            f"{self.resource} is not the same here and on member {self.member}, at entry "
            f"{self.index}: its machine is not deterministic, the members run different code, or "
            "memory is faulty. `folkmoot doctor` says which member differs from the others"
        )


class StateComparison:
    """This member's digests, those of the others, and where they differ."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self.due_at = _next_round(replica.multiplexer.time)
        """The log time from which on `take` is to be called behind a batch."""
        self._calls = calls_of(replica.multiplexer.directory.calls())
        self._own: dict[int, Digests] = {}
        """Of the last rounds, by entry."""
        self._heard: dict[NodeId, tuple[int, Digests]] = {}
        """What each member has sent last, with its entry: it may be ahead of this one."""
        self._differing: dict[int, set[NodeId]] = {}
        self._too_large: set[int] = set()
        """Resources whose machines do not say how large they are, and that turned out to be."""

    def differing(self) -> dict[int, list[NodeId]]:
        """Return by resource the members that had another state when it was last compared."""
        resources = self._replica.multiplexer.directory.resources
        members = self._replica.raft.configuration.members
        found = {i: sorted(ids & members.keys()) for i, ids in self._differing.items()}
        return {i: ids for i, ids in found.items() if ids and i in resources}

    def take(self) -> None:
        """Take and send the digests of the round that the last batch has begun."""
        replica = self._replica
        state, members = replica.multiplexer, replica.raft.configuration.members
        self.due_at = _next_round(state.time)
        others = sorted(members.keys() - {replica.node_id})
        if not others or replica.raft.log_time - state.time > ROUNDS_KEPT * ROUND_MS:
            return  # an old log is applied as fast as can be
        self._differing = {i: {*ids} for i, ids in self.differing().items()}
        self._too_large = {i for i in self._too_large if i in state.directory.resources}
        self._heard = {i: one for i, one in self._heard.items() if i in members}
        digests = self._own[state.index] = self._digests(state.time // ROUND_MS)
        if len(self._own) > ROUNDS_KEPT:
            del self._own[next(iter(self._own))]
        frame = encode_digests(state.index, digests)
        for node_id in others:
            replica.post(node_id, frame)
        for node_id, (index, theirs) in self._heard.items():
            if index == state.index:
                self._compare(node_id, index, theirs)

    def heard(self, sender: NodeId, index: int, theirs: Digests) -> None:
        """Take the digests that another member had at an entry."""
        if index in self._own:
            self._compare(sender, index, theirs)
        elif sender in self._replica.raft.configuration.members:
            self._heard[sender] = index, theirs

    def _digests(self, round_number: int) -> Digests:
        replica, found = self._replica, {}
        ends_at = replica.clock() + ROUND_WORK_S
        for resource in _due(replica.multiplexer.directory.resources, round_number):
            state = self._state_of(resource)
            if state is not None:
                calls = self._calls.get(resource.type_name, b"")
                code = zlib.crc32(b"%d %s" % (resource.machine.type_version, calls))
                found[resource.id] = code, hashlib.sha256(state).digest()[:8]
            if replica.clock() >= ends_at:
                break
        return found

    def _state_of(self, resource: Resource) -> bytes | None:
        """Return what is compared of a resource; None: nothing."""
        if resource.fault is not None or resource.id in self._too_large:
            return None  # of faults the members tell each other in the log
        try:
            size_bytes = resource.machine.stored_bytes
            if size_bytes > STATE_BYTES_MAX:
                return b"%d" % size_bytes
            if resource.by_entries and not size_bytes:
                return None  # it may be of any size: no compaction ever reads all of it at once
            state = resource.pack_state("snapshot")
        except KeyboardInterrupt:
            raise
        except BaseException:  # noqa: BLE001 - compaction deals with a machine that cannot say it
            return None
        if len(state) > STATE_BYTES_MAX and len(self._too_large) < REMEMBERED_MAX:
            self._too_large.add(resource.id)
        return state

    def _compare(self, member: NodeId, index: int, theirs: Digests) -> None:
        resources = self._replica.multiplexer.directory.resources
        for resource_id, (code, digest) in self._own[index].items():
            their_code, their_digest = theirs.get(resource_id, (None, b""))
            if code != their_code or resource_id not in resources:
                continue
            known = self._differing.get(resource_id, set())
            if digest == their_digest:
                known.discard(member)
            elif member not in known and (known or len(self._differing) < REMEMBERED_MAX):
                self._differing[resource_id] = known | {member}
                self._replica.trace(StatesDiffer(resources[resource_id].describe(), member, index))


def _next_round(time: int) -> int:
    return (time // ROUND_MS + 1) * ROUND_MS


def _due(resources: Mapping[int, Resource], round_number: int) -> list[Resource]:
    """Return whose turn it is. Each of them comes first some time, as not all may be reached."""
    rounds = max(-(-len(resources) // DIGESTS_MAX), 1)
    cycle, offset = divmod(round_number, rounds)
    due = list(islice(resources.values(), offset, None, rounds))
    first = cycle % len(due) if due else 0
    return due[first:] + due[:first]
