"""Measures a sole member's downtime: the time between its last entry and its next term.

Log time is the replicated clock that entries carry. It normally pauses while the server is down.
With `count_downtime`, the next term instead begins at the log time that the previous term would
have reached, so TTLs and other durations keep running. Sessions are unaffected, because their
timeouts restart with each term. Leases do not age twice, because their clock adds only the time
that log time has missed.

In each term, the server records the origin: the reading of the boot clock that corresponds to log
time zero. The record is valid only for the same boot and directory, and only if the log still ends
in the same term. A later term, such as one of a release that keeps no record, may have started
durations after a pause.
"""

from __future__ import annotations

import hashlib
import struct

from folkmoot.core.diagnostics import loggers
from folkmoot.core.errors import StorageError
from folkmoot.core.raft.state import TimeOrigin
from folkmoot.core.replica.replica import Replica
from folkmoot.core.runtime import real_time
from folkmoot.core.storage.disk.files import DirectoryFiles, Files
from folkmoot.core.storage.layout import (
    CLOCK,
    COUNT_DOWNTIME,
    DOWNTIME_REPORTED,
    DOWNTIME_UNREPORTED,
)

log = loggers.server

CATCH_UP_MAX_S = 10.0
"""The longest that clients wait at startup for overdue deadlines to fire."""
NOTICEABLE_MS = 5000
"""Uncounted downtime that is shorter than this is reported only if a TTL or other duration would
have ended during it.
"""
_POLL_S = 0.002
_ORIGIN = struct.Struct(">Qd")


class Downtime:
    """Measures the downtime before this server started, and lets the next server do the same."""

    def __init__(self, replica: Replica, files: Files, now: float) -> None:
        """Call this before the first election."""
        self._replica, self._files = replica, files
        self._boot_id = replica.router.boot_id if isinstance(files, DirectoryFiles) else b""
        self.recorded_term = 0
        """The latest Raft term that `record` has handled, or 0. It has either tried to store that
        term's time origin, or found that this server cannot measure downtime.
        """
        self._last_index = replica.raft.last_index
        """Sessions with a higher ID were opened after the downtime."""
        self._is_counted = False
        self._from_ms = self._until_ms = replica.raft.log_time
        """The log times at which the downtime starts and, if it is counted, ends."""
        if self._can_measure:
            self._is_counted = COUNT_DOWNTIME in files.list()
            if (origin := self._read_origin()) is not None:
                self._until_ms = origin.log_time(replica.raft.state.log, now)
                if self._is_counted:
                    replica.raft.state.time_origin = origin

    def record(self, now: float) -> None:
        """Store how this term's log time maps to the boot clock, for the next start to use.

        Nothing is stored unless this server is the only member, knows its boot ID, leads, and has
        applied its log. The first record also reports if uncounted downtime has delayed a duration.
        """
        raft = self._replica.raft
        if self._can_measure:
            if not raft.is_leader_ready:
                return
            self._write(
                CLOCK, self._encode(TimeOrigin(raft.term, now - raft.leader_time(now) / 1000))
            )
            if not self.recorded_term and self._has_delayed_a_duration():
                seconds = (self._until_ms - self._from_ms) / 1000
                log.info("durations were paused for %.1f s: count_downtime is off", seconds)
                if DOWNTIME_REPORTED not in self._files.list():
                    self._write(DOWNTIME_UNREPORTED, b"")
        self.recorded_term = raft.term

    async def catch_up(self) -> None:
        """Wait until the deadlines that passed during the downtime have fired.

        This can take several log batches, because each fires only a few hundred deadlines. The wait
        is limited to CATCH_UP_MAX_S, and is skipped unless downtime is counted. If a client's
        session may have survived the downtime, this waits only until the server is ready to lead.
        """
        with real_time.move_on_after(CATCH_UP_MAX_S):
            while self._is_counted and self._is_behind():
                await real_time.sleep(_POLL_S)

    @property
    def _can_measure(self) -> bool:
        replica = self._replica
        return bool(self._boot_id) and replica.raft.configuration.is_alone(replica.node_id)

    def _is_behind(self) -> bool:
        if not self.recorded_term:
            return True
        end = self._replica.multiplexer.first_duration_end()
        return end is not None and end < self._until_ms and not self._may_have_clients()

    def _has_delayed_a_duration(self) -> bool:
        end = self._replica.multiplexer.first_duration_end()
        if end is None or self._is_counted or self._may_have_clients():
            return False
        return self._from_ms < end < self._until_ms or (
            self._until_ms - self._from_ms >= NOTICEABLE_MS
        )

    def _may_have_clients(self) -> bool:
        """Whether a session may have outlived the downtime, as it does if the server crashed."""
        return any(
            one.id <= self._last_index and one.last_seen + one.timeout_ms > self._until_ms
            for one in self._replica.multiplexer.sessions
        )

    def _encode(self, origin: TimeOrigin) -> bytes:
        """Serialize `origin`, with a digest that also covers the boot ID and the directory ID.

        The digest no longer matches after damage or a reboot, or in a directory with another ID.
        """
        fields = _ORIGIN.pack(*origin)
        scope = self._boot_id + self._replica.lifecycle.identity.directory_id
        return fields + hashlib.sha256(scope + fields).digest()

    def _read_origin(self) -> TimeOrigin | None:
        try:
            data = self._files.read(CLOCK)
            origin = TimeOrigin(*_ORIGIN.unpack_from(data))
        except (StorageError, struct.error):
            return None
        return origin if data.startswith(self._encode(origin)) else None

    def _write(self, name: str, data: bytes) -> None:
        """Write a file without syncing it. A failure is only logged.

        Only a reboot loses unsynced data, and a reboot invalidates the recorded time origin anyway.
        """
        files = self._files
        try:
            if name not in files.list():
                files.create(name)
            files.write(name, 0, data)
            files.release(name)
        except StorageError as error:
            log.warning("downtime may not be counted or reported: %s", error)
