"""A leader's side of a snapshot transfer: it offers, and answers what followers ask for.

Pure: no I/O, no clock, no randomness. `core/snapshot/snapshots.py` drives it; files are read beside
the loop.

Whom only a snapshot can help, consensus knows (`Raft.followers_below_log`). The newest snapshot is
pinned and offered; from then on the follower asks. What is sent is bounded three ways: per follower
by what it may ask for at once, in all by a rate (core/snapshot/archive_reads.py), and in time, as
an archive that its follower does not ask for is given up, and its files with it. The rate is there
for the clients' sake, so it does not hold while they wait for this very follower.

While an archive is sent, the log behind it must not be trimmed, or the follower could not go on
from it: `oldest` tells (bugs E7). Where the log is trimmed all the same, for lack of disk space,
the follower is offered the current snapshot, and keeps the files that both have. The rate limit is
then lifted for it, or the log could overtake it forever. It is also lifted while the disk is low:
writes then wait for the space of the files that the transfer has pinned.

Files are sent as they lie on the disk: they are verified where they are read back. A follower that
finds one damaged says so, and then it is verified here, too: a leader whose own snapshot is damaged
stops.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import partial

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.diagnostics.trace import TraceEvent
from folkmoot.core.raft import Raft, Role
from folkmoot.core.snapshot.archive_reads import ArchiveReader, ArchiveReads, Place
from folkmoot.core.snapshot.compaction_policy import CompactionPort
from folkmoot.core.snapshot.frames import Ask, Chunk, Damaged, Offer, SnapshotMessage
from folkmoot.core.snapshot.jobs import CheckArchive
from folkmoot.core.snapshot.trace import SnapshotOvertaken
from folkmoot.core.types import NodeId

OFFER_S = 0.5
"""An offer is repeated this often until it is taken up."""
SILENCE_S = 10.0
"""A follower that asks for nothing any more for so long is not being sent anything."""
REST_S = 5.0
"""After a follower has taken no offer up, none is made for so long. It may have no room for the
snapshot, and on a low disk that can shrink only while nobody has its files pinned.
"""
ASKS_MAX = 32
"""Chunks that one follower may ask for at once; more are not answered, and asked for again."""


@lazy_attrs.define(eq=False)
class Sending:
    """One follower that is sent a snapshot."""

    reader: ArchiveReader
    heard_at: float
    offered_at: float = -math.inf
    asked_at: float = -math.inf
    received_bytes: int = 0
    asked: set[Place] = attrs.field(factory=set)
    """What was asked for and is not sent yet: asked for twice, it is sent once."""
    checked: set[int] = attrs.field(factory=set)
    """Files that were verified because the follower found them damaged."""

    @property
    def has_begun(self) -> bool:
        """Whether the follower has taken the offer up."""
        return self.asked_at > -math.inf

    @property
    def silent_at(self) -> float:
        """When it is given up, if nothing is heard of the follower."""
        return self.heard_at + SILENCE_S


class SnapshotSender:
    """All transfers that this server, while it leads, is sending.

    - Each has a reader of an open archive; beside those there is only `_opened`.
    """

    def __init__(
        self,
        raft: Raft,
        storage: CompactionPort,
        reads: ArchiveReads,
        send: Callable[[NodeId, SnapshotMessage], None],
        tell: Callable[[TraceEvent], None],
        shrink: Callable[[float], None],
    ) -> None:
        """`shrink` asks for a smaller snapshot, if there can be one."""
        self._shrink = shrink
        self._raft = raft
        self._storage = storage
        self._reads = reads
        self._send = send
        self._tell = tell
        self._sendings: dict[NodeId, Sending] = {}
        self._overtaken: set[NodeId] = set()
        self._unanswered_since: dict[NodeId, float] = {}
        """For offers that are being replaced. A new offer must not restart the timeout, or frequent
        compactions would keep the files pinned forever."""
        self._rests_until = -math.inf
        self._is_opening = False
        self._opened: ArchiveReader | None = None
        """Opened, and no follower's yet."""

    @property
    def oldest(self) -> int | None:
        """The lowest index that a snapshot which is being sent speaks for."""
        return min((one.reader.index for one in self._sendings.values()), default=None)

    @property
    def is_idle(self) -> bool:
        """Whether no follower is sent anything, and nothing is pinned for one."""
        return not (self._sendings or self._is_opening or self._opened is not None)

    @property
    def is_wanted(self) -> bool:
        """Whether this server leads and a follower can be helped by the snapshot alone."""
        return self._raft.role is Role.LEADER and bool(self._raft.followers_below_log())

    def status(self) -> dict[NodeId, dict[str, int]]:
        """Per follower: what its snapshot speaks for, and how much of it has arrived (bytes)."""
        return {
            peer: {
                "index": one.reader.index,
                "received_bytes": one.received_bytes,
                "size_bytes": one.reader.size_bytes,
            }
            for peer, one in sorted(self._sendings.items())
        }

    def tick(self, now: float, *, is_disk_low: bool = False) -> None:
        """Offer and give up, as it is time."""
        if self.is_idle and self._raft.role is not Role.LEADER:
            return
        if any(now >= one.silent_at and not one.has_begun for one in self._sendings.values()):
            self._rests_until = now + REST_S
            self._shrink(now)
        rests = now < self._rests_until
        for peer, one in list(self._sendings.items()):
            is_over = now >= one.silent_at or not self._raft.needs_snapshot(peer)
            if is_over or (rests and not one.has_begun):
                self._drop(peer)
        below = [
            one for one in self._raft.followers_below_log() if not rests or one in self._sendings
        ]
        for peer in below:
            self._offer(peer, now)
        awaited = self._raft.followers_awaited()
        self._overtaken.intersection_update(below)
        for peer in self._unanswered_since.keys() - below:
            del self._unanswered_since[peer]
        for peer, one in self._sendings.items():
            one.reader.is_urgent = is_disk_low or peer in awaited or peer in self._overtaken
        if self._opened is not None and not below:
            self._reads.remove(self._opened)
            self._opened = None

    def deadline(self, now: float) -> float:
        """When `tick` must be called even if nothing arrives."""
        if not self._sendings:
            return math.inf
        return min(now + OFFER_S, *(one.silent_at for one in self._sendings.values()))

    # -- what followers say ----------------------------------------------------------------------

    def heard(self, sender: NodeId, ask: Ask, now: float) -> None:
        """Take a question. What cannot be answered is passed over: the next offer tells more."""
        one = self._sending(sender, ask)
        if one is None:
            return
        place, end = (ask.file_number, ask.offset), one.reader.end_of(ask.file_number)
        if ask.offset >= end:
            return
        one.heard_at = one.asked_at = now
        one.received_bytes = min(ask.received_bytes, one.reader.size_bytes)
        if ask.size_bytes and place not in one.asked and len(one.asked) < ASKS_MAX:
            one.asked.add(place)
            size_bytes = min(ask.size_bytes, end - ask.offset)
            self._reads.ask(one.reader, place, size_bytes, partial(self._reply, sender, one, place))

    def damaged(self, sender: NodeId, message: Damaged) -> None:
        """A follower has found a file damaged: look at it here, once."""
        one = self._sending(sender, message)
        number = message.file_number
        if one is not None and one.reader.end_of(number) and number not in one.checked:
            one.checked.add(number)
            self._storage.post(CheckArchive(one.reader.archive, number), lambda _: None)

    def _sending(self, sender: NodeId, message: Ask | Damaged) -> Sending | None:
        """Return what a message of this term is about; None where that is no more."""
        one = self._sendings.get(sender)
        if one is None or message.term != self._raft.term:
            return None
        return one if message.archive_id == one.reader.archive.id else None

    def _reply(self, peer: NodeId, one: Sending, place: Place, data: bytes) -> None:
        one.asked.discard(place)
        self._send(peer, Chunk(one.reader.archive.id, *place, data))

    # -- offering --------------------------------------------------------------------------------

    def _offer(self, peer: NodeId, now: float) -> None:
        log_start = self._raft.log.start_index
        one = self._sendings.get(peer)
        if one is not None and one.reader.index < log_start:
            self._drop(peer)  # the log does not go on from there any more
            self._overtaken.add(peer)
            if not one.has_begun:
                self._unanswered_since[peer] = one.heard_at
            self._tell(SnapshotOvertaken(peer, one.received_bytes, one.reader.size_bytes))
            one = None
        if one is None:
            reader = self._reader(log_start)
            if reader is None:
                return
            one = self._sendings[peer] = Sending(reader, self._unanswered_since.pop(peer, now))
        if now >= max(one.offered_at, one.asked_at) + OFFER_S:
            one.offered_at = now
            self._send(peer, Offer(self._raft.term, log_start, one.reader.archive.encoded))

    def _reader(self, log_start: int) -> ArchiveReader | None:
        """Return a reader of an archive that the log goes on from; None while one is opened."""
        for one in self._sendings.values():
            if one.reader.index >= log_start:
                return self._reads.add(one.reader.archive)
        if self._opened is not None:
            reader, self._opened = self._opened, None
            return reader
        if not self._is_opening:
            self._is_opening = True
            self._reads.open(self._on_opened)
        return None

    def _on_opened(self, reader: ArchiveReader) -> None:
        self._is_opening = False
        self._opened = reader

    def _drop(self, peer: NodeId) -> None:
        """Give a follower's transfer up."""
        self._reads.remove(self._sendings.pop(peer).reader)
