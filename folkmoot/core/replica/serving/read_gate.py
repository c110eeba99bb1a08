"""Admission of reads: validates READ frames and queues them by consistency level.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from collections import Counter

from folkmoot.core.errors import FolkmootError, Overloaded, RemoteProtocolError
from folkmoot.core.protocol.client_frames import (
    DIRECTORY,
    QUESTION_BODY,
    READ,
    FrameType,
    check_count,
    check_operation,
    decode,
    error_fields,
    frame_parts_max,
)
from folkmoot.core.replica.local_member import LocalMember
from folkmoot.core.replica.serving.access_control import AccessControl
from folkmoot.core.replica.serving.backlog import WorkMeter
from folkmoot.core.replica.serving.connection import ClientConnection
from folkmoot.core.replica.serving.connection_table import ConnectionTable
from folkmoot.core.replica.serving.read_queue import PendingRead, ReadQueue
from folkmoot.core.state.access.policy import LOCAL
from folkmoot.core.types import Consistency

_BEYOND_ALL = 1 << 64
"""A sequence number that is higher than any that a frame can contain."""
_LIVENESS_PROBE = [[DIRECTORY, "count", []]]
"""The read that clients use as a liveness probe. It is exempt from rate quotas."""
_CONSISTENCIES = {level.value: level for level in Consistency}


class ReadGate:
    """Accepts or refuses the reads of a server's clients."""

    def __init__(
        self,
        local: LocalMember,
        table: ConnectionTable,
        reads: ReadQueue,
        access_control: AccessControl,
        meter: WorkMeter,
    ) -> None:
        self._member = local
        self._table = table
        self._reads = reads
        self._access_control = access_control
        self._meter = meter
        self._parts_max = frame_parts_max(local.config.limits)

    def take(self, connection: ClientConnection, body: bytes, now: float) -> None:
        """Queue a READ frame, or refuse it."""
        limits = self._member.config.limits
        check_count(READ, body, limits.frame_operations_max)
        request_id, level_name, at_least, after_sequence, operations = decode(
            READ, body, self._parts_max
        )
        level = _CONSISTENCIES.get(level_name)
        if level is None:
            raise RemoteProtocolError(
                f"READ with consistency {level_name!r}; use one of {sorted(_CONSISTENCIES)}"
            )
        self._meter.work += len(operations)
        for operation in operations:
            check_operation(operation)
        # Do not wait for refused commands, which may never be applied. The client sent this read
        # before it learned of the refusal.
        if connection.refused_from:
            after_sequence = min(after_sequence, connection.refused_from - 1)
        count = len(operations)
        if body != QUESTION_BODY:
            connection.read_rate.add(count, now)
        read = PendingRead(
            connection, request_id, at_least, connection.session_id, after_sequence, body, count
        )
        read.arrived_at = now
        overload: FolkmootError | None = self._reads.overload(read, limits)
        if connection.identity not in ("", LOCAL):
            access_control = self._access_control
            access_control.check_client(connection)
            if access_control.must_catch_up(connection):
                level = Consistency.LINEARIZABLE
            if overload is None and operations != _LIVENESS_PROBE:
                overload = access_control.spend(connection, count, now)
        if overload is not None:
            if connection.link.is_full:
                # The client is not reading, so it would not receive an error response.
                raise overload
            errors = [[at, *error_fields(overload)] for at in range(count)]
            connection.send(FrameType.READ_RESULTS, request_id, 0, [None] * count, errors)
            return
        self.evict_for(read)
        self._reads.take(read, operations, self._member.config.limits)
        if level is Consistency.SEQUENTIAL:
            sequence = self._sequence_of(connection.session_id)
            self._reads.add_sequential(read, sequence, self._member.raft.commit_index)
        elif (
            level is Consistency.LEASE
            and self._member.multiplexer.index >= at_least
            and self._member.raft.lease_valid(now)
        ):
            self._reads.leased.append(read)
        else:
            self._reads.unconfirmed.append(read)

    def when_current(self, read: PendingRead) -> None:
        """Queue a request until this server has caught up, like a linearizable read.

        Raises Overloaded if the connection has too many pending reads.
        """
        reads, limits = self._reads, self._member.config.limits
        overload = reads.overload(read, limits)
        if overload is not None:
            raise overload
        reads.take(read, [], limits)
        reads.unconfirmed.append(read)

    def _sequence_of(self, session_id: int) -> int:
        """Return a session's last applied sequence number.

        If the session is gone, return _BEYOND_ALL, so that no read waits for its commands.
        """
        session = self._member.multiplexer.sessions.get(session_id)
        return _BEYOND_ALL if session is None else session.sequence

    def release_reads(self, connection: ClientConnection) -> None:
        """Release a connection's reads whose preceding commands were applied, or never will be."""
        sequence = self._sequence_of(connection.session_id)
        reads, commit_index = self._reads, self._member.raft.commit_index
        reads.session_advanced(connection, sequence, commit_index)

    def commands_refused(self, connection: ClientConnection, first: int) -> None:
        """Stop reads from waiting for the refused commands, from sequence number `first` on."""
        self._reads.refused(connection, first)
        self.release_reads(connection)

    def evict_for(self, read: PendingRead) -> None:
        """Disconnect a client if `read` would exceed the server's memory limit for pending reads.

        The victim is the connection that uses the most, within the origin that uses the most.
        Raises Overloaded if that is the read's own connection.
        """
        limit, reads = self._member.config.limits.pending_read_bytes_max, self._reads
        if reads.count and reads.size_bytes + read.size_bytes > limit:
            origins: Counter[str] = Counter()
            for one in self._table.connections:
                origins[one.origin] += one.read_bytes
            greatest = max(
                self._table.connections, key=lambda one: (origins[one.origin], one.read_bytes)
            )
            text = f"pending reads use {reads.size_bytes} bytes, and the server's limit is {limit}"
            error = Overloaded(
                f"{text}: this connection has the most ({greatest.read_bytes} bytes), "
                "so send fewer reads at once"
            )
            if greatest is read.connection:
                raise error
            self._table.refuse(greatest, error)
