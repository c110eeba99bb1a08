"""The audit trail of one server: a file of JSON lines.

The server's loop only puts records into a bounded queue, and a thread writes them: a slow or full
disk costs records, and never time. What was left out is counted, and said in a line of its own.

Clients cause denials and ends of sessions at will, and acts on their own resources. So each kind
has a file of its own, where a flood cannot push out the others; and an identity that causes many
gets little of the queue.
"""

from __future__ import annotations

import json
import queue
import threading
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

from folkmoot.core.config import AuditConfig
from folkmoot.core.diagnostics import loggers
from folkmoot.core.diagnostics.audit import Audited
from folkmoot.core.errors import ConfigError
from folkmoot.system.ownership import open_inheriting

log = loggers.server

CHANGES, RESOURCES, CLIENTS = "changes.jsonl", "resources.jsonl", "clients.jsonl"
"""The files: what was done to the cluster, to single resources, and what became of clients."""
_PARTS = {CHANGES: 4, RESOURCES: 8, CLIENTS: 8}
"""A file takes that part of `bytes_max`, and so does the one before it."""
WAITING_MAX = 10_000
"""Records that wait for the disk, of 2 KB at most."""
_ROOM = {RESOURCES: (WAITING_MAX * 3 // 4, WAITING_MAX // 4), CLIENTS: (WAITING_MAX // 2, 0)}
"""A record is taken while fewer wait: within its identity's rate, and beyond it."""
PER_SECOND_MAX = 100
"""The rate of one identity, for each of those two files."""
_LOOK_S = 1.0
"""So soon it is said that records were left out; so long `close` waits for the thread."""


class AuditTrail:
    """Takes records in the loop, and writes them in a thread.

    - `_dropped` is changed by the loop alone, `_lost` and `_said` by the thread.
    """

    def __init__(self, config: AuditConfig, node_id: int, clock: Callable[[], float]) -> None:
        """`clock` is the time of day. Raises ConfigError where the files cannot be written."""
        self.replayed_to = 0
        """The log had this entry at the start: what comes of it may have been written before."""
        self._directory = Path(config.directory)
        self._bytes_max = config.bytes_max
        self._node_id = node_id
        self._clock = clock
        self._waiting: queue.SimpleQueue[tuple[float, Audited] | None] = queue.SimpleQueue()
        self._second = 0
        self._counts: Counter[tuple[str, str]] = Counter()
        self._dropped = self._lost = self._said = 0
        self._is_failing = False
        try:
            self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            self._append(CHANGES, b"")
        except OSError as error:
            raise ConfigError(
                f"audit.directory is {config.directory}, which cannot be written: {error.strerror}"
            ) from error
        self._thread = threading.Thread(target=self._run, name="folkmoot.audit", daemon=True)
        self._thread.start()

    def add(self, record: Audited) -> None:
        """Have a record written, or count it as left out. Never blocks."""
        now, file, room = self._clock(), _file_of(record), WAITING_MAX
        if file != CHANGES:
            if int(now) != self._second:
                self._second, self._counts = int(now), Counter()
            self._counts[file, record.identity] += 1
            within, beyond = _ROOM[file]
            room = within if self._counts[file, record.identity] <= PER_SECOND_MAX else beyond
        if self._waiting.qsize() < room:
            self._waiting.put((now, record))
        else:
            self._dropped += 1

    def close(self) -> None:
        """Write what waits, for a bounded time."""
        self._waiting.put(None)
        self._thread.join(_LOOK_S)

    def _run(self) -> None:
        is_closed = False
        while not is_closed:
            with suppress(queue.Empty):
                found = self._waiting.get(timeout=_LOOK_S)
                is_closed = found is None
                if found is not None and not self._write(*found):
                    self._lost += 1
            count = self._dropped + self._lost - self._said
            if count and self._write(self._clock(), Audited("left out", "", {"count": count})):
                self._said += count

    def _write(self, at: float, record: Audited) -> bool:
        """Write one line; say whether that went well."""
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
                log.error("the audit trail in %s loses records: %s", self._directory, error)
            self._is_failing = True
        else:
            self._is_failing = False
        return not self._is_failing

    def _append(self, name: str, line: bytes) -> None:
        """Append to a file; a full one takes the place of the one before. It is opened each time,
        so a collector may move it away.
        """
        path = self._directory / name
        with suppress(FileNotFoundError):
            if path.stat().st_size + len(line) > self._bytes_max // _PARTS[name]:
                path.replace(path.with_name(f"{name}.1"))
        with open(path, "ab", opener=lambda _, flags: open_inheriting(path, flags)) as file:
            file.write(line)


def _file_of(record: Audited) -> str:
    if record.is_change:
        return CHANGES
    is_act = record.event == "admin" and "name" in record.details
    return RESOURCES if is_act or record.event == "deleted" else CLIENTS
