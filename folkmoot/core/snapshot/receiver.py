"""The follower's side of a snapshot transfer: requests chunks until it has every file.

Pure: no I/O, no clock, no randomness. `Snapshots` drives it, and storage jobs write the files.
`install.py` takes over once the transfer is complete.

After accepting an offer, the follower keeps a window of chunk requests in flight. It writes chunks
in order, however they arrive, and repeats requests that time out. A different offer starts a new
transfer, but files that both archives share are kept, so a crash or leader change loses little.

The files are verified only when the restore reads them. A damaged file is deleted, requested again,
and reported to the leader, which verifies its own copy. If the archive is damaged a second time, it
is refused with exponential backoff, because a corrupt source would otherwise be sent endlessly. The
refusal is temporary: the damage may have been local, and a leader that cannot commit without this
follower never produces another snapshot.

A full disk only pauses the transfer. However, if the disk is low and another leader sends log
entries instead, the received files are deleted, because both may not fit.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from typing import Any

from folkmoot.core import lazy_attrs
from folkmoot.core.diagnostics.trace import TraceEvent
from folkmoot.core.errors import RemoteProtocolError, StorageFull
from folkmoot.core.protocol.snapshot_files import ArchiveTable, archive_id
from folkmoot.core.raft import Raft
from folkmoot.core.snapshot.compaction_policy import CompactionPort
from folkmoot.core.snapshot.frames import CHUNK_BYTES, Ask, Chunk, Damaged, Offer, SnapshotMessage
from folkmoot.core.snapshot.jobs import BeginReceiving, CheckReceived, DiscardReceived, Receive
from folkmoot.core.snapshot.trace import (
    SnapshotBegun,
    SnapshotDelayed,
    SnapshotRefused,
    SnapshotTooLarge,
)
from folkmoot.core.types import NodeId

WINDOW_CHUNKS = 16
"""The most chunks that are requested or waiting to be written at one time."""
RESEND_S = 1.0
"""Outstanding requests are repeated after this long without a chunk."""
PAUSE_S = 10.0
"""How long snapshot offers are ignored after the disk was found full. It is also the first backoff
for a snapshot that was refused as damaged or too large for memory.
"""
REFUSAL_MAX_S = 3600.0
TOO_LARGE_MAX_S = 300.0
"""The longest backoff for a snapshot that did not fit in memory. It is shorter than REFUSAL_MAX_S,
because memory may become available at any time.
"""
RETRY_SIZE_RATIO = 0.9
"""After a snapshot did not fit in memory, a new snapshot skips the backoff if it is smaller than
this fraction of the failed one.
"""
DAMAGES_MAX = 1
"""How many times damaged files are fetched again before their archive is refused."""

Place = tuple[int, int]
"""(file number, offset)"""


@lazy_attrs.define
class _Refusal:
    """The backoff for an archive that was damaged repeatedly, or did not fit into memory."""

    archive_id: bytes
    too_large_bytes: float
    """Other archives of at least this size are also refused, because each compaction produces a new
    archive of much the same state.
    """
    length_s: float
    until: float = math.inf
    """When the backoff ends. Set at the next offer, because job callbacks do not get the time."""

    def applies_to(self, found_id: bytes, size_bytes: int) -> bool:
        return found_id == self.archive_id or size_bytes >= self.too_large_bytes


class SnapshotReceiver:
    """Receives one snapshot at a time.

    - `_requested` holds the chunks that were requested but not yet passed to the storage, in order.
      Those also in `_arrived` are waiting for an earlier chunk.
    - `_written` holds each file's bytes that are written or queued for writing, and
      `received_bytes` is their sum. Every file before `_first` is complete.
    - The result of a job from an earlier transfer is ignored (see `number`).
    """

    def __init__(
        self,
        raft: Raft,
        storage: CompactionPort,
        send: Callable[[NodeId, SnapshotMessage], None],
        trace: Callable[[TraceEvent], None],
        reclaim: Callable[[float], None],
    ) -> None:
        """`reclaim` asks this server to free what disk space it can."""
        self._reclaim = reclaim
        self._raft = raft
        self._storage = storage
        self._send = send
        self._trace = trace
        self.number = 0
        """Identifies the current transfer. It increases whenever a transfer begins or ends."""
        self._refusal: _Refusal | None = None
        self._is_full = False
        self._paused_until = -math.inf
        self._log_end: int | None = raft.last_index
        """The log's last index when snapshot data last arrived, or None if no such data is on disk.
        It is set at startup because an earlier run may have left some.
        """
        self._clear()

    def _clear(self) -> None:
        self.number += 1
        self.table: ArchiveTable | None = None
        self.size_bytes = 0
        """The total size of the archive's files, or 0 if there is no transfer."""
        self.received_bytes = 0
        """The bytes that are written or queued for writing."""
        self._id = b""
        self._leader = NodeId(0)
        self._term = 0
        self._awaits_job = False
        """Whether requests must wait for a job that determines which data is missing."""
        self._is_held = False
        self._damages = 0
        self._first = 0
        self._written: list[int] = []
        self._requested: dict[Place, int] = {}
        self._arrived: dict[Place, bytes] = {}
        self._writing = 0
        self._resend_at = math.inf

    # -- incoming messages -------------------------------------------------------------------------

    def offered(self, sender: NodeId, offer: Offer, now: float) -> None:
        """Handle the leader's offer. Raises RemoteProtocolError if its table is malformed."""
        raft = self._raft
        if sender != raft.leader or offer.term != raft.term or self._is_held or self._is_full:
            return
        found = archive_id(offer.table)
        if found == self._id:
            self._offered_again(sender, offer.term, now)
        elif now >= self._paused_until:
            table = ArchiveTable.decode(offer.table)
            if not self._refuses(found, table, now) and self._should_accept(sender, offer, table):
                self._begin(sender, offer, table)

    def arrived(self, sender: NodeId, chunk: Chunk, now: float) -> None:
        """Handle a chunk, ignoring it unless it matches an outstanding request."""
        place = (chunk.file_number, chunk.offset)
        size_bytes = self._requested.get(place)
        if sender != self._leader or chunk.archive_id != self._id or size_bytes is None:
            return
        if len(chunk.data) != size_bytes:
            raise RemoteProtocolError(
                f"the snapshot chunk at {place} has {len(chunk.data)} bytes; expected {size_bytes}"
            )
        self._arrived[place] = chunk.data
        self._log_end = self._raft.last_index
        self._resend_at = now + RESEND_S
        self._write()
        self._ask(now)

    @property
    def is_idle(self) -> bool:
        """Whether there is no transfer, and `tick` has nothing to do."""
        return self.table is None and not self._is_full

    def tick(self, now: float) -> None:
        """Send new and overdue requests, or abandon a transfer that is no longer needed."""
        if self._is_full:
            self._is_full = False
            self._paused_until = now + PAUSE_S
            self._reclaim(now)
        table = self.table
        if table is None or self._is_held:
            return
        if self._raft.has_entry(table.point.index, table.point.term):
            self.give_up()  # a leader that retained more log has replicated the entries
            return
        if now >= self._resend_at:
            self._ask_again(now)
        self._ask(now)

    def deadline(self, now: float) -> float:
        """Return when `tick` is next due."""
        return max(self._resend_at, now)

    # -- for the install -------------------------------------------------------------------------

    @property
    def is_complete(self) -> bool:
        """Whether every byte is on the disk."""
        if self.table is None or self._awaits_job or self._writing:
            return False
        return self.received_bytes == self.size_bytes

    def hold(self) -> None:
        """Ignore all further offers, because this archive is being installed."""
        self._is_held = True

    def installed(self) -> None:
        """End the transfer after the storage has adopted the received files as its snapshot."""
        self._clear()
        self._log_end = self._refusal = None

    def give_up(self) -> None:
        """Abandon the transfer, and delete the received files."""
        if self._log_end is not None:
            self._clear()
            self._log_end = None
            self._storage.post(DiscardReceived(), _ignore_result)

    def make_room(self, *, has_refused_log: bool) -> None:
        """When disk space is short, delete the received files if the leader now sends entries.

        That is the case if the log's last index has changed since snapshot data last arrived, or if
        `has_refused_log` says that entries did not fit. A snapshot that is being installed is kept.
        """
        if (has_refused_log or self._log_end != self._raft.last_index) and not self._is_held:
            self.give_up()

    def damaged(self) -> None:
        """Handle a failed verification: find the damaged files, and request them again."""
        self._awaits_job = True
        self._post(CheckReceived(), self._on_checked)

    def _on_checked(self, damaged: list[int]) -> None:
        self._awaits_job = False
        table = self.table
        assert table is not None, "checked nothing"
        for number in damaged:
            self._send(self._leader, Damaged(self._term, self._id, number))
            self._set_written(number, 0)
        self._first = 0
        self._damages += 1
        if not damaged or self._damages > DAMAGES_MAX:
            self._trace(SnapshotRefused(table.point.index, self._leader, self._refuse()))

    def too_large(self, free_bytes: int) -> None:
        """Refuse the archive, because its state does not fit in memory next to the current one."""
        assert self.table is not None, "nothing was received"
        index = self.table.point.index
        length_s = self._refuse(TOO_LARGE_MAX_S, RETRY_SIZE_RATIO * self.size_bytes)
        self._trace(SnapshotTooLarge(index, free_bytes, length_s))

    def _refuse(self, max_s: float = REFUSAL_MAX_S, too_large_bytes: float = math.inf) -> float:
        """Abandon the archive, and return for how many seconds its offers will be refused."""
        last = self._refusal
        length_s = (
            2 * last.length_s if last and last.applies_to(self._id, self.size_bytes) else PAUSE_S
        )
        self._refusal = _Refusal(self._id, too_large_bytes, min(length_s, max_s))
        self.give_up()
        return self._refusal.length_s

    def _refuses(self, offered_id: bytes, table: ArchiveTable, now: float) -> bool:
        refusal = self._refusal
        if refusal is None or not refusal.applies_to(offered_id, table.size_bytes):
            return False
        refusal.until = min(refusal.until, now + refusal.length_s)
        return now < refusal.until

    # -- starting a transfer -----------------------------------------------------------------------

    def _offered_again(self, sender: NodeId, term: int, now: float) -> None:
        if (sender, term) != (self._leader, self._term):
            self._leader, self._term = sender, term
            self._ask_again(now)
        self._ask(now)
        if self.is_complete:  # keep-alive during the restore, so that the leader retains its log
            self._send(sender, Ask(term, self._id, 0, 0, 0, self.received_bytes))

    def _should_accept(self, sender: NodeId, offer: Offer, table: ArchiveTable) -> bool:
        """Return whether to accept an offered archive, replacing any current transfer.

        A complete archive is kept as long as the leader's log continues from it. From the same
        leader, only a newer snapshot is accepted, because offers can be reordered (bug E3):

        1. The leader offers the snapshot at index 10, compacts, and offers the one at 20.
        2. The second offer arrives first, and its transfer begins.
        3. The first offer arrives. Accepting it would delete the files of the newer snapshot.
        """
        if not self._raft.may_install(table.point.index, table.point.term):
            return False
        current = self.table
        if current is None:
            return True
        if self.is_complete and current.point.index >= offer.log_start:
            return False
        is_same = (sender, offer.term) == (self._leader, self._term)
        return not (is_same and table.point.index <= current.point.index)

    def _begin(self, sender: NodeId, offer: Offer, table: ArchiveTable) -> None:
        self._clear()
        self.table, self._id = table, archive_id(offer.table)
        self.size_bytes = table.size_bytes
        self._leader, self._term = sender, offer.term
        self._awaits_job, self._log_end = True, self._raft.last_index
        self._post(BeginReceiving(offer.table), self._on_begun)

    def _on_begun(self, result: list[int] | StorageFull) -> None:
        if isinstance(result, StorageFull):
            self._pause(result)
            return
        assert self.table is not None, "begun with no table"
        self._awaits_job = False
        self._written, self.received_bytes = result, sum(result)
        point = self.table.point
        self._trace(SnapshotBegun(point.index, self._leader, self.size_bytes, self.received_bytes))

    def _pause(self, error: StorageFull) -> None:
        """Pause because the disk is full. The received files are kept for the next attempt."""
        assert self.table is not None, "paused with no table"
        self._trace(SnapshotDelayed(self.table.point.index, str(error)))
        self._clear()
        self._is_full = True

    # -- requesting and writing --------------------------------------------------------------------

    def _ask(self, now: float) -> None:
        """Request missing chunks until the window is full."""
        free_slots = WINDOW_CHUNKS - len(self._requested) - self._writing
        if self.table is None or self._awaits_job or free_slots <= 0:
            return
        for place, size_bytes in self._missing():
            if place in self._requested:
                continue
            self._requested[place] = size_bytes
            self._send_ask(place, now)
            free_slots -= 1
            if not free_slots:
                break
        if not self._requested:
            self._resend_at = math.inf

    def _ask_again(self, now: float) -> None:
        for place in self._requested:
            if place not in self._arrived:
                self._send_ask(place, now)

    def _send_ask(self, place: Place, now: float) -> None:
        size_bytes = self._requested[place]
        ask = Ask(self._term, self._id, *place, size_bytes, self.received_bytes)
        self._send(self._leader, ask)
        self._resend_at = now + RESEND_S

    def _missing(self) -> Iterator[tuple[Place, int]]:
        """Yield the position and size of each unwritten chunk, in order."""
        assert self.table is not None, "asked with no table"
        files = self.table.files
        while (
            self._first < len(files) and self._written[self._first] == files[self._first].entry.end
        ):
            self._first += 1
        for number in range(self._first, len(files)):
            end = files[number].entry.end
            for offset in range(self._written[number], end, CHUNK_BYTES):
                yield (number, offset), min(CHUNK_BYTES, end - offset)

    def _write(self) -> None:
        """Pass the received chunks to the storage in order, stopping at the first gap."""
        while self._requested:
            place = next(iter(self._requested))
            data = self._arrived.pop(place, None)
            if data is None:
                return
            del self._requested[place]
            number, offset = place
            assert offset == self._written[number], (
                f"chunk {place} does not start at offset {self._written[number]}"
            )
            self._set_written(number, offset + len(data))
            self._writing += 1
            self._post(Receive(number, offset, data), self._writer(number, offset + len(data)))

    def _writer(self, number: int, expected: int) -> Callable[[int | StorageFull], None]:
        def written(result: int | StorageFull) -> None:
            self._writing -= 1
            if isinstance(result, StorageFull):
                self._pause(result)
            else:
                assert result == expected, f"file {number} has {result} bytes, not {expected}"

        return written

    def _set_written(self, number: int, size_bytes: int) -> None:
        self.received_bytes += size_bytes - self._written[number]
        self._written[number] = size_bytes

    def _post(self, job: Any, then: Callable[[Any], None]) -> None:
        """Post a job, and pass its result to `then` unless the transfer has changed meanwhile."""
        number = self.number

        def on_result(result: object) -> None:
            if number == self.number:
                then(result)

        self._storage.post(job, on_result)


def _ignore_result(_: object) -> None:
    """Ignore a job's result."""
