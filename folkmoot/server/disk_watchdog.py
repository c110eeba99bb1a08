"""Notices a disk that has stopped responding, also while the server has nothing to write.

A sync can hang on the storage thread or on the event loop, so the watchdog has its own thread and
never touches the disk. When the log is idle, it has the storage thread sync a scratch file.
"""

from __future__ import annotations

import math
import os
import queue
import tempfile
import time
from collections.abc import Callable
from contextlib import suppress
from typing import IO

from folkmoot.core.types import STALL_S
from folkmoot.runtime import loggers, native
from folkmoot.runtime.system import disk
from folkmoot.server.storage.writer_thread import StorageWriter

log = loggers.server

_CHECK_S = 1.0
_IDLE_CHECKS = 2
"""The disk is probed after this many checks without a write."""
_TICK_MAX_S = 1.25 * _CHECK_S
"""The longest normal gap between two checks. Any time beyond it counts as a pause of the whole
process, and not as time spent waiting for the disk.
"""


class RunningClock:
    """Times disk operations without the pauses of the whole process, such as a SIGSTOP.

    Once it has been ticked, it advances by at most _TICK_MAX_S until the next tick. One thread may
    tick it while others read it.
    """

    def __init__(self, clock: Callable[[], float] = time.perf_counter) -> None:
        self._clock = clock
        self._state = math.inf, 0.0
        """The time at which this clock stops without another tick, and the total paused time."""

    def now(self) -> float:
        """Return the time in seconds."""
        stops_at, paused_s = self._state
        return min(self._clock(), stops_at) - paused_s

    def tick(self) -> None:
        """Record that the process is running."""
        now, (stops_at, paused_s) = self._clock(), self._state
        self._state = now + _TICK_MAX_S, paused_s + max(now - stops_at, 0.0)


class DiskWatchdog:
    """Logs when the storage stalls and when it recovers, and probes an idle disk."""

    def __init__(
        self, writer: StorageWriter, clock: RunningClock, directory: str, *, probes: bool
    ) -> None:
        """`clock` must be the clock that times the writer's operations. Each check ticks it."""
        self._writer = writer
        self._clock = clock
        self._directory = directory
        self._probes = probes
        self._scratch: IO[bytes] | None = None
        """An unnamed file in the data directory. Only the storage thread writes to it."""
        self._groups = self._idle_checks = 0
        self._stalled_s = 0.0
        self._stop: native.SimpleQueue[None] = native.SimpleQueue()
        self._thread = native.new_thread(self._run, "folkmoot-watchdog")

    def start(self) -> None:
        """Start checking once a second."""
        self._clock.tick()
        self._thread.start()

    def close(self) -> None:
        """Stop the thread. Close the writer first, because it may be using the scratch file."""
        self._stop.put(None)
        self._thread.join()
        if self._scratch is not None:
            with suppress(OSError):
                self._scratch.close()

    def _run(self) -> None:
        while True:
            try:
                return self._stop.get(timeout=_CHECK_S)
            except queue.Empty:
                self.check()

    def check(self) -> None:
        """Log a change of the disk's state, and request a probe if one is due."""
        self._clock.tick()
        before_s, self._stalled_s = self._stalled_s, self._writer.stalled_s
        if before_s < STALL_S <= self._stalled_s:
            log.warning(
                "a write to %s has not returned for %.0f s, so this server stores nothing: check "
                "that disk, or replace this member",
                *(self._directory, self._stalled_s),
            )
        elif self._stalled_s < STALL_S <= before_s:
            log.info("the disk of %s responds again after %.0f s", self._directory, before_s)
        is_idle = self._writer.groups == self._groups and not self._stalled_s
        self._groups = self._writer.groups
        self._idle_checks = self._idle_checks + 1 if is_idle else 0
        if self._probes and self._idle_checks >= _IDLE_CHECKS:
            self._idle_checks = 0
            self._writer.submit_probe(self._sync_scratch)

    def _sync_scratch(self) -> None:
        """Write one block, because syncing an unchanged file need not reach the device."""
        if self._scratch is None:
            self._scratch = tempfile.TemporaryFile(dir=self._directory, buffering=0)  # noqa: SIM115
        disk.write_at(self._scratch.fileno(), os.urandom(4096), 0)
        disk.sync_data(self._scratch.fileno())
