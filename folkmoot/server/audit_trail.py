"""Writes one server's audit trail, as files of JSON lines.

The server's loop adds records to a bounded queue, and a thread writes them. A slow or full disk
therefore loses records instead of delaying the server. A "left out" line reports how many were
lost.

Any client can cause a flood of denials, session ends, or operations on its own resources. Each
category has a separate file, so that a flood cannot rotate the other categories away. An identity
that exceeds a rate limit may also use less of the queue.
"""

from __future__ import annotations

import json
import queue
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

from folkmoot.core.config import AuditConfig
from folkmoot.core.diagnostics.audit import BULK_DELETION, Audited
from folkmoot.core.errors import ConfigError
from folkmoot.runtime import loggers, native
from folkmoot.runtime.system.ownership import open_inheriting

log = loggers.server

CHANGES, RESOURCES, CLIENTS = "changes.jsonl", "resources.jsonl", "clients.jsonl"
"""The files for cluster-wide changes, operations on single resources, and client events."""
_SIZE_DIVISORS = {CHANGES: 4, RESOURCES: 8, CLIENTS: 8}
"""Each file, and its one rotated copy, is limited to `bytes_max` divided by this number."""
WAITING_MAX = 10_000
"""The capacity of the queue, in records of at most 2 KB."""
_QUEUE_LIMITS = {
    RESOURCES: (WAITING_MAX * 3 // 4, WAITING_MAX // 4),
    CLIENTS: (WAITING_MAX // 2, 0),
}
"""For each file, the two queue lengths at which a new record is dropped. The first applies while
the record's client identity is within `PER_SECOND_MAX`, and the second once it exceeds that rate.
"""
PER_SECOND_MAX = 100
"""The records per second above which a client identity gets the lower of the `_QUEUE_LIMITS`.
Records for RESOURCES and CLIENTS are counted separately.
"""
_POLL_S = 1.0
"""How often an idle thread checks for lost records, and how long `close` waits for the thread."""


class AuditTrail:
    """Accepts records on the server's loop, and writes them in a thread.

    - Only the loop changes `_dropped`. Only the thread changes `_lost` and `_reported`.
    """

    def __init__(self, config: AuditConfig, node_id: int, clock: Callable[[], float]) -> None:
        """`clock` returns Unix time. Raises ConfigError if the files cannot be written."""
        self.replayed_to = 0
        """The last log index at startup. Entries up to this index may have been applied before, so
        their audit records are marked as "replayed".
        """
        self._directory = Path(config.directory)
        self._bytes_max = config.bytes_max
        self._node_id = node_id
        self._clock = clock
        self._waiting: queue.SimpleQueue[tuple[float, Audited] | None] = queue.SimpleQueue()
        self._second = 0
        self._counts: Counter[tuple[str, str]] = Counter()
        self._dropped = self._lost = self._reported = 0
        self._is_failing = False
        try:
            self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            self._append(CHANGES, b"")
        except OSError as error:
            raise ConfigError(
                f"audit.directory is {config.directory}, which cannot be written: {error.strerror}"
            ) from error
        self._thread = native.thread_or_greenlet(self._run, "folkmoot.audit")
        self._thread.start()

    def add(self, record: Audited) -> None:
        """Queue a record, or count it as dropped if the queue is too long. Never blocks."""
        now, file, limit = self._clock(), _file_of(record), WAITING_MAX
        if file != CHANGES:
            if int(now) != self._second:
                self._second, self._counts = int(now), Counter()
            self._counts[file, record.identity] += 1
            within, beyond = _QUEUE_LIMITS[file]
            limit = within if self._counts[file, record.identity] <= PER_SECOND_MAX else beyond
        if self._waiting.qsize() < limit:
            self._waiting.put((now, record))
        else:
            self._dropped += 1

    def close(self) -> None:
        """Stop the thread, waiting a limited time for it to write the queued records."""
        self._waiting.put(None)
        self._thread.join(_POLL_S)

    def _run(self) -> None:
        is_closed = False
        while not is_closed:
            with suppress(queue.Empty):
                found = self._waiting.get(timeout=_POLL_S)
                is_closed = found is None
                if found is not None and not self._write(*found):
                    self._lost += 1
            count = self._dropped + self._lost - self._reported
            if count and self._write(self._clock(), Audited("left out", "", {"count": count})):
                self._reported += count

    def _write(self, at: float, record: Audited) -> bool:
        """Write one line, and return whether that succeeded."""
        time = datetime.fromtimestamp(at, UTC).isoformat(timespec="milliseconds")
        fields = {"time": time, "server": self._node_id, "event": record.event}
        fields |= {"identity": record.identity, **record.details}
        if record.index:
            fields["index"] = record.index
            if record.index <= self.replayed_to:
                fields["replayed"] = True
        line = json.dumps(fields, default=repr).encode() + b"\n"
        try:
            self._append(_file_of(record), line)
        except OSError as error:
            if not self._is_failing:
                log.error("audit records are lost: cannot write to %s: %s", self._directory, error)
            self._is_failing = True
        else:
            self._is_failing = False
        return not self._is_failing

    def _append(self, name: str, line: bytes) -> None:
        """Append a line, rotating the file first if it is full.

        The file is reopened for each line, so a log collector may move it away.
        """
        path = self._directory / name
        with suppress(FileNotFoundError):
            if path.stat().st_size + len(line) > self._bytes_max // _SIZE_DIVISORS[name]:
                path.replace(path.with_name(f"{name}.1"))
        with open(path, "ab", opener=lambda _, flags: open_inheriting(path, flags)) as file:
            file.write(line)


def _file_of(record: Audited) -> str:
    if record.is_change:
        return CHANGES
    is_resource_operation = record.event == "admin" and "name" in record.details
    is_deletion = record.event in ("deleted", BULK_DELETION)
    return RESOURCES if is_resource_operation or is_deletion else CLIENTS
