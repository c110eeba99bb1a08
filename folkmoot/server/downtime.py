"""Measures a sole member's downtime: the time between its last entry and its next term.

Log time is the replicated clock that entries carry. A sole member begins each term at the log time
that its previous term would have reached, so TTLs and other durations keep running while it is
down. Sessions are unaffected, because their timeouts restart with each term.

The file `clock` relates log time to two of the host's clocks:

- The boot clock cannot jump, so it *proves* the downtime. Its record is valid for one boot.
- The wall clock is used otherwise: after a reboot, and on Windows, which has no boot ID. Its
  reading is renewed each minute and at the stop, so a correction of the clock while the server ran
  does not count. The clock may still be wrong at the next start, so this downtime is *unproved*.
  The term's first entry says so, and leases and lock delays then skip it.

A record is valid only for the same directory, and only if the log still ends in the same term. A
later term, whose server left no record, may have started durations after a pause.
"""

from __future__ import annotations

import hashlib
import math
import struct
from typing import Any

from folkmoot.core.errors import StorageError
from folkmoot.core.protocol.levels import PROGRAM, level_of
from folkmoot.core.raft.state import TimeOrigin
from folkmoot.core.replica.replica import Replica
from folkmoot.runtime import loggers, real_time
from folkmoot.runtime.data_layout import CLOCK
from folkmoot.runtime.system import clocks
from folkmoot.server.storage.disk.files import Files

log = loggers.server

CATCH_UP_MAX_S = 10.0
"""The longest that clients wait at startup for overdue deadlines to fire."""
RENEWAL_S = 60.0
"""How often a running server renews its reading of the wall clock."""
UNPROVED_LEVEL = 9
"""The feature level from which a term's first entry can declare unproved downtime."""
_POLL_S = 0.002
_BOOT_RECORD = struct.Struct(">Qd")
"""The term, and the reading of the boot clock that corresponds to log time zero."""
_WALL_RECORD = struct.Struct(">QQd")
"""The term, a log time in it, and the Unix time at that moment."""
_DIGEST_BYTES = hashlib.sha256().digest_size


class Downtime:
    """Measures the downtime before this server started, and lets the next server do the same."""

    def __init__(self, replica: Replica, files: Files | None, now: float) -> None:
        """Call this before the first election. Without `files`, no downtime counts."""
        self._replica, self._files = replica, files
        self.term = 0
        """The latest Raft term in which `record` was done."""
        self.renew_at = math.inf
        """When `record` must read the wall clock again."""
        self._is_file_new = self._has_failed = False
        self._last_index = replica.raft.last_index
        """Sessions with a higher ID were opened after the downtime."""
        self._until_ms = replica.raft.log_time
        """The log time at which the downtime ends."""
        if files is not None and self._is_alone and (origin := self._read(files, now)):
            self._until_ms = origin.log_time(replica.raft.state.log, now)
            replica.raft.state.time_origin = origin

    def record(self, now: float, *, durably: bool = False) -> None:
        """Store how this term's log time relates to the host's clocks, for the next start to use.

        Nothing is stored unless this server is the only member, leads, and has applied its log. A
        running server does not wait for a sync: after a power cut, an earlier record serves too.
        """
        raft = self._replica.raft
        if self._files is not None and self._is_alone:
            if not raft.is_leader_ready:
                return
            time_ms, boot_id = raft.leader_time(now), self._replica.router.boot_id
            boot = self._seal(_BOOT_RECORD.pack(raft.term, now - time_ms / 1000), boot_id)
            wall = self._seal(_WALL_RECORD.pack(raft.term, time_ms, clocks.unix_time()))
            self._write(self._files, boot + wall, durably=durably)
        self.term, self.renew_at = raft.term, now + RENEWAL_S

    async def catch_up(self) -> None:
        """Wait until the deadlines that passed during the downtime have fired.

        This can take several log batches, because each fires only a few hundred deadlines. The wait
        is limited to CATCH_UP_MAX_S, and is skipped if a client's session may have survived the
        downtime.
        """
        with real_time.move_on_after(CATCH_UP_MAX_S):
            while self._replica.raft.state.time_origin is not None and self._is_behind():
                await real_time.sleep(_POLL_S)

    @property
    def _is_alone(self) -> bool:
        return self._replica.raft.configuration.is_alone(self._replica.node_id)

    def _is_behind(self) -> bool:
        state = self._replica.multiplexer
        if state.index < self._last_index:
            return True
        end = state.first_duration_end()
        return end is not None and end < self._until_ms and not self._may_have_clients()

    def _may_have_clients(self) -> bool:
        """Whether a session may have outlived the downtime, as it does if the server crashed."""
        return any(
            one.id <= self._last_index and one.last_seen + one.timeout_ms > self._until_ms
            for one in self._replica.multiplexer.sessions
        )

    def _read(self, files: Files, now: float) -> TimeOrigin | None:
        """Return the origin from which log time continues, or None if no record is valid."""
        try:
            data = files.read(CLOCK)
        except StorageError:
            return None
        raft, boot_id = self._replica.raft, self._replica.router.boot_id
        if boot_id and (fields := self._unseal(_BOOT_RECORD, data, boot_id)):
            return TimeOrigin(*fields)
        fields = self._unseal(_WALL_RECORD, data[_BOOT_RECORD.size + _DIGEST_BYTES :])
        if not fields or level_of(raft.configuration.levels, PROGRAM) < UNPROVED_LEVEL:
            return None
        term, read_at_ms, unix_s = fields
        proved_ms = max(read_at_ms, raft.log_time)
        until_ms = max(proved_ms, read_at_ms + int(1000 * (clocks.unix_time() - unix_s)))
        return TimeOrigin(term, now - until_ms / 1000, until_ms - proved_ms)

    def _seal(self, fields: bytes, boot_id: bytes = b"") -> bytes:
        """Append a digest that also covers `boot_id` and the directory's ID."""
        scope = boot_id + self._replica.lifecycle.identity.directory_id
        return fields + hashlib.sha256(scope + fields).digest()

    def _unseal(self, form: struct.Struct, data: bytes, boot_id: bytes = b"") -> tuple[Any, ...]:
        """Return the fields of the record that `data` starts with, or () if its digest is wrong."""
        fields = data[: form.size]
        return form.unpack(fields) if data.startswith(self._seal(fields, boot_id)) else ()

    def _write(self, files: Files, data: bytes, *, durably: bool) -> None:
        """Overwrite the file. A failure is only logged, once until a write succeeds again."""
        try:
            if CLOCK not in files.list():
                files.create(CLOCK)
                self._is_file_new = True
            files.write(CLOCK, 0, data)
            if durably:
                files.sync(CLOCK)
                if self._is_file_new:
                    files.sync_dir()
            files.release(CLOCK)
        except StorageError as error:
            if not self._has_failed:
                log.warning("TTLs and delays may pause until the next start: %s", error)
            self._has_failed = True
        else:
            self._has_failed = False
