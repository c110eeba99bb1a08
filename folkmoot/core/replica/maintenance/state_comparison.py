"""Members compare their states, so that one that has come to differ is noticed (known bug J8).

Pure: no I/O, no clock, no randomness. Driven by `core/replica/replica.py`. Nothing here goes into
the log, and a difference is only reported to operators. The exception is a new version of a custom
machine, which `version_check.py` compares with the older one.

Log time is divided into ROUNDS. Behind the first batch of a round, which is the same batch for all,
each member takes the digests of a WINDOW of resources, in the order of their ids, and sends them to
the others. Where the window begins follows from the round, so all take about the same one. Digests
are compared only where they are of the same entry.

A whole state cannot be read within one turn. So of a large resource only the size is compared, and
what a member has no time for it sends as UNREAD.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from itertools import chain, islice
from typing import ClassVar

from folkmoot.core import lazy_attrs
from folkmoot.core.diagnostics.trace import TraceEvent
from folkmoot.core.protocol.levels import Levels
from folkmoot.core.replica.local_member import LocalMember
from folkmoot.core.replica.maintenance.version_check import VersionCheck
from folkmoot.core.replica.member_frames import DIGEST_BYTES, DIGESTS_MAX, Digests, encode_digests
from folkmoot.core.replica.ports import Post
from folkmoot.core.state.resources.resource import Resource
from folkmoot.core.types import NodeId

ROUND_MS = 5000
ROUND_WORK_S = 0.005
"""No further resource is read after so long."""
STATE_BYTES_MAX = 1 << 20
"""A resource whose machine says that it has more is large."""
SLOW_S = 0.02
REST_MS = 60 * ROUND_MS
"""A resource that has taken SLOW_S to read is left out until the next multiple of this."""
ROUNDS_KEPT = 4
"""A member that is further behind than this is not compared with."""
DIFFERING_MAX = 1024
"""Resources that are remembered to differ."""
LISTED_MAX = 20
"""Differing resources that a status names."""
UNREAD = bytes(DIGEST_BYTES)
_GOLDEN = 0x9E3779B9
"""The golden ratio as a share of 2**32. Its multiples spread evenly, also every second or tenth of
them: so each resource has its turn where something is written only in some rounds.
"""


@lazy_attrs.frozen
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

    def __init__(self, local: LocalMember, post: Post) -> None:
        self._local = local
        self._post = post
        self.versions = VersionCheck(local, post)
        self.due_at = self._round_at = _next(self._local.multiplexer.time, ROUND_MS)
        """The log time from which on `take` is to be called behind a batch."""
        self._own: dict[int, Digests] = {}
        """Of the last rounds, by entry."""
        self._heard: dict[NodeId, tuple[int, Digests]] = {}
        """What each member has sent last, with its entry: it may be ahead of this one."""
        self._differing: dict[int, set[NodeId]] = {}
        self._resting: dict[int, int] = {}
        """Until which log time resources are left out: at most one is added in a round."""

    def differing(self) -> dict[int, list[NodeId]]:
        """Return by resource the members that had another state when it was last compared."""
        resources = self._local.multiplexer.directory.resources
        members = self._local.raft.configuration.members
        found = {i: sorted(ids & members.keys()) for i, ids in self._differing.items()}
        return {i: ids for i, ids in found.items() if ids and i in resources}

    def status(self) -> dict[str, object]:
        """Return this part of the server's status."""
        resources, found = self._local.multiplexer.directory.resources, self.differing()
        return {"differing": len(found), "differing_resources": _named(resources, found)}

    def peer_up(self, node_id: NodeId, versions: Levels) -> None:
        """Note the machine versions of a member that has connected."""
        self.versions.peer_up(node_id, versions, self.differing())

    def heard_older(self, sender: NodeId, index: int, theirs: Digests) -> None:
        """Take the digests of a member with an older machine. Raises ConfigError."""
        self.versions.heard(sender, index, theirs)
        self._schedule()

    def take(self) -> None:
        """Do what is due after the last batch. Raises ConfigError: see `VersionCheck`."""
        self.versions.applied()
        if self._local.multiplexer.time >= self._round_at:
            self._take_round()
        self._schedule()

    def _schedule(self) -> None:
        self.due_at = 0 if self.versions.is_pending else self._round_at

    def _take_round(self) -> None:
        """Take and send the digests of the round that the last batch has begun."""
        state, members = self._local.multiplexer, self._local.raft.configuration.members
        self._round_at = _next(state.time, ROUND_MS)
        others = sorted(members.keys() - {self._local.node_id})
        if not others or self._local.raft.log_time - state.time > ROUNDS_KEPT * ROUND_MS:
            return  # an old log is applied as fast as can be
        self._differing = {i: {*ids} for i, ids in self.differing().items()}
        self._resting = {i: until for i, until in self._resting.items() if until > state.time}
        self._heard = {i: one for i, one in self._heard.items() if i in members}
        window = _window(state.directory.resources, state.time // ROUND_MS)
        self.versions.take_round(window, self._differing)
        digests = self._own[state.index] = self._digests(window)
        if len(self._own) > ROUNDS_KEPT:
            del self._own[next(iter(self._own))]
        frame = encode_digests(state.index, digests)
        for node_id in others:
            self._post(node_id, frame)
        for node_id, (index, theirs) in self._heard.items():
            if index == state.index:
                self._compare(node_id, index, theirs)

    def heard(self, sender: NodeId, index: int, theirs: Digests) -> None:
        """Take the digests that another member had at an entry."""
        if index in self._own:
            self._compare(sender, index, theirs)
        elif sender in self._local.raft.configuration.members:
            self._heard[sender] = index, theirs

    def _digests(self, window: list[Resource]) -> Digests:
        state, clock = self._local.multiplexer, self._local.clock
        found = {resource.id: UNREAD for resource in window}
        began = now = clock()
        for resource in window:
            if resource.id in self._resting:
                continue
            found[resource.id] = _digest(resource)
            before, now = now, clock()
            if now - before >= SLOW_S:
                self._resting[resource.id] = _next(state.time, REST_MS)
            if now - began >= ROUND_WORK_S:
                break
        return found

    def _compare(self, member: NodeId, index: int, theirs: Digests) -> None:
        resources = self._local.multiplexer.directory.resources
        for resource_id, digest in self._own[index].items():
            # One that is missing there differs. Of one that is missing here, that member tells.
            other = theirs.get(resource_id, b"" if _covers(theirs, resource_id) else UNREAD)
            if UNREAD in (digest, other) or resource_id not in resources:
                continue
            known = self._differing.get(resource_id, set())
            if digest == other:
                if known and not _is_large(resources[resource_id]):  # equal sizes prove nothing
                    known.discard(member)
            elif member not in known and (known or len(self._differing) < DIFFERING_MAX):
                self._differing[resource_id] = known | {member}
                self._local.trace(StatesDiffer(resources[resource_id].describe(), member, index))


def _named(resources: Mapping[int, Resource], found: Mapping[int, object]) -> list[object]:
    first = sorted(found)[:LISTED_MAX]
    return [{"name": resources[i].name, "id": i, "members": found[i]} for i in first]


def _next(time: int, period_ms: int) -> int:
    return (time // period_ms + 1) * period_ms


def _window(resources: Mapping[int, Resource], round_number: int) -> list[Resource]:
    """Return whose turn it is; behind the last comes the first. Ids rise in `resources`."""
    first = (round_number * _GOLDEN % 2**32) * len(resources) // 2**32
    ring = chain(islice(resources.values(), first, None), islice(resources.values(), first))
    return list(islice(ring, DIGESTS_MAX))


def _covers(window: Digests, resource_id: int) -> bool:
    """Whether a member's window would have that resource in it, if the member had it."""
    if len(window) < DIGESTS_MAX:
        return True  # these are all that it has
    first, *_, last = window
    return first < resource_id < last if first < last else not last < resource_id < first


def _is_large(resource: Resource) -> bool:
    try:
        return (resource.hooks.snapshot_bytes or 0) > STATE_BYTES_MAX
    except Exception:  # noqa: BLE001 - as in `_digest`
        return True


def _digest(resource: Resource) -> bytes:
    if resource.fault is not None:
        return UNREAD  # of faults the members tell each other in the log
    try:
        size_bytes = resource.hooks.snapshot_bytes
        if size_bytes is None:
            return UNREAD
        is_large = size_bytes > STATE_BYTES_MAX
        state = b"%d" % size_bytes if is_large else resource.pack_state("snapshot")
    except KeyboardInterrupt:
        raise
    except BaseException:  # noqa: BLE001 - compaction deals with a machine that cannot say it
        return UNREAD
    return hashlib.sha256(state + resource.codec.encode()).digest()[:DIGEST_BYTES]
