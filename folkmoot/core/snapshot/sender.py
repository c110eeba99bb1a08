"""The leader's side of a snapshot transfer: offers the snapshot, and serves chunk requests.

Pure: no I/O, no clock, no randomness. `Snapshots` drives it, and storage jobs read the files.

`Raft.followers_below_log` lists the followers that need entries which the log no longer has. The
leader pins a snapshot and offers it to them. Each follower may have a limited number of requests
pending, and a transfer that receives none times out and unpins its files.

The follower will also need the log after the snapshot, so `oldest` tells the trimmer what to retain
(bug E7). If a lack of disk space forces a trim anyway, the follower is offered the current
snapshot, and keeps the files that both snapshots share.

A shared rate limit (`archive_reads.py`) keeps transfers from slowing clients. It is lifted:

- for a follower that commits are waiting for;
- for a follower whose snapshot was overtaken by a trim, which could otherwise repeat forever;
- while the disk is low, because writes are then waiting for the space of the pinned files.

Files are sent as stored, and verified by the follower. If the follower reports damage, the leader
verifies its own copy, and stops if that is damaged too.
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
"""An offer is repeated at this interval while the follower sends no requests."""
SILENCE_S = 10.0
"""A transfer is abandoned after this long without a request from the follower."""
REST_S = 5.0
"""How long the leader stops offering snapshots after an offer has gone unanswered. The follower may
lack space for the snapshot, so the leader tries to shrink it. A leader that is itself low on disk
space can do that only while no offer pins the snapshot's files.
"""
ASKS_MAX = 32
"""The most pending requests per follower. Further ones are dropped, and the follower retries."""


@lazy_attrs.define(eq=False)
class Sending:
    """The state of the transfer to one follower."""

    reader: ArchiveReader
    heard_at: float
    offered_at: float = -math.inf
    asked_at: float = -math.inf
    received_bytes: int = 0
    asked: set[Place] = attrs.field(factory=set)
    """The chunks that are requested but not yet sent, so that duplicate requests are ignored."""
    checked: set[int] = attrs.field(factory=set)
    """Files that were verified because the follower found them damaged."""

    @property
    def has_begun(self) -> bool:
        """Whether the follower has accepted the offer by sending a request."""
        return self.asked_at > -math.inf

    @property
    def expires_at(self) -> float:
        """When the transfer times out, unless another request arrives."""
        return self.heard_at + SILENCE_S


class SnapshotSender:
    """The snapshot transfers from this server, as leader, to its followers.

    - Each transfer has a reader of an open archive. The sender's only other reader is `_opened`.
    """

    def __init__(
        self,
        raft: Raft,
        storage: CompactionPort,
        reads: ArchiveReads,
        send: Callable[[NodeId, SnapshotMessage], None],
        trace: Callable[[TraceEvent], None],
        shrink: Callable[[float], None],
    ) -> None:
        """`shrink` requests a compaction that makes the snapshot as small as possible."""
        self._shrink = shrink
        self._raft = raft
        self._storage = storage
        self._reads = reads
        self._send = send
        self._trace = trace
        self._transfers: dict[NodeId, Sending] = {}
        self._overtaken: set[NodeId] = set()
        self._unanswered_since: dict[NodeId, float] = {}
        """For each follower whose unanswered offer is being replaced by a newer one, when the first
        offer began. The new offer must not restart the timeout, or frequent compactions would keep
        files pinned forever.
        """
        self._paused_until = -math.inf
        self._is_opening = False
        self._opened: ArchiveReader | None = None
        """The reader of a newly opened archive, until it is assigned to a follower."""

    @property
    def oldest(self) -> int | None:
        """The index of the oldest snapshot being sent, or None if there is none."""
        return min((one.reader.index for one in self._transfers.values()), default=None)

    @property
    def is_idle(self) -> bool:
        """Whether there is no transfer, and no archive is open or being opened for one."""
        return not (self._transfers or self._is_opening or self._opened is not None)

    @property
    def is_wanted(self) -> bool:
        """Whether this server is the leader, and a follower needs a snapshot."""
        return self._raft.role is Role.LEADER and bool(self._raft.followers_below_log())

    def status(self) -> dict[NodeId, dict[str, int]]:
        """Return each follower's snapshot index and progress, for the status report."""
        return {
            peer: {
                "index": one.reader.index,
                "received_bytes": one.received_bytes,
                "size_bytes": one.reader.size_bytes,
            }
            for peer, one in sorted(self._transfers.items())
        }

    def tick(self, now: float, *, is_disk_low: bool = False) -> None:
        """Send the offers that are due, and end transfers that have finished or timed out."""
        if self.is_idle and self._raft.role is not Role.LEADER:
            return
        if any(now >= one.expires_at and not one.has_begun for one in self._transfers.values()):
            self._paused_until = now + REST_S
            self._shrink(now)
        is_paused = now < self._paused_until
        for peer, one in list(self._transfers.items()):
            is_over = now >= one.expires_at or not self._raft.needs_snapshot(peer)
            if is_over or (is_paused and not one.has_begun):
                self._drop(peer)
        below = [
            one
            for one in self._raft.followers_below_log()
            if not is_paused or one in self._transfers
        ]
        for peer in below:
            self._offer(peer, now)
        awaited = self._raft.followers_awaited()
        self._overtaken.intersection_update(below)
        for peer in self._unanswered_since.keys() - below:
            del self._unanswered_since[peer]
        for peer, one in self._transfers.items():
            one.reader.is_urgent = is_disk_low or peer in awaited or peer in self._overtaken
        if self._opened is not None and not below:
            self._reads.remove(self._opened)
            self._opened = None

    def deadline(self, now: float) -> float:
        """Return when `tick` is next due."""
        if not self._transfers:
            return math.inf
        return min(now + OFFER_S, *(one.expires_at for one in self._transfers.values()))

    # -- messages from followers -------------------------------------------------------------------

    def on_received(self, sender: NodeId, ask: Ask, now: float) -> None:
        """Handle a chunk request. A stale or invalid one is ignored, as a new offer will follow."""
        one = self._transfer_for(sender, ask)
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
        """Verify the local copy of a file that a follower found damaged, once per transfer."""
        one = self._transfer_for(sender, message)
        number = message.file_number
        if one is not None and one.reader.end_of(number) and number not in one.checked:
            one.checked.add(number)
            self._storage.post(CheckArchive(one.reader.archive, number), lambda _: None)

    def _transfer_for(self, sender: NodeId, message: Ask | Damaged) -> Sending | None:
        """Return the transfer that a message belongs to, or None if the message is stale."""
        one = self._transfers.get(sender)
        if one is None or message.term != self._raft.term:
            return None
        return one if message.archive_id == one.reader.archive.id else None

    def _reply(self, peer: NodeId, one: Sending, place: Place, data: bytes) -> None:
        one.asked.discard(place)
        self._send(peer, Chunk(one.reader.archive.id, *place, data))

    # -- offering --------------------------------------------------------------------------------

    def _offer(self, peer: NodeId, now: float) -> None:
        log_start = self._raft.log.start_index
        one = self._transfers.get(peer)
        if one is not None and one.reader.index < log_start:
            self._drop(peer)  # the entries that follow this snapshot have been trimmed
            self._overtaken.add(peer)
            if not one.has_begun:
                self._unanswered_since[peer] = one.heard_at
            self._trace(SnapshotOvertaken(peer, one.received_bytes, one.reader.size_bytes))
            one = None
        if one is None:
            reader = self._reader(log_start)
            if reader is None:
                return
            one = self._transfers[peer] = Sending(reader, self._unanswered_since.pop(peer, now))
        if now >= max(one.offered_at, one.asked_at) + OFFER_S:
            one.offered_at = now
            self._send(peer, Offer(self._raft.term, log_start, one.reader.archive.encoded))

    def _reader(self, log_start: int) -> ArchiveReader | None:
        """Return a reader of an archive to offer, or None while one is being opened.

        Another transfer's archive is shared if the log still continues from it.
        """
        for one in self._transfers.values():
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
        """End the transfer to a follower, and release its reader."""
        self._reads.remove(self._transfers.pop(peer).reader)
