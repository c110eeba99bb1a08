"""The gate to the log: which frames of commands a server takes from its clients, and which not.

Pure: no I/O, no clock, no randomness. Driven by `core/replica/clients.py`.

A frame of commands is taken as a whole, under the next sequences of its session, or refused as a
whole (REFUSED_COMMANDS): then no sequence is used, nothing behind it is looked at, and the client
goes on from there. Refused is what the log could not apply: it would only grow.

    beyond the window of unacknowledged answers     Overloaded
    too many bytes, of a session that is held        Overloaded        (see outstanding_commands.py)
    frees nothing, while the leader is short of room StorageFull       (see storage_full.py)
    values that are not in the recorded codec        CodecMismatch     (see core/codec_record.py)

Single commands that no state could make right have a marker in their place
(core/replica/admission.py).
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from folkmoot.core.batch import Group, Kind
from folkmoot.core.client_frames import (
    FrameType,
    check_count,
    commands_header,
    decode_operations,
    frame_parts_max,
)
from folkmoot.core.codec_record import CODEC_KEY, CodecMismatch, encode_refusal
from folkmoot.core.errors import Overloaded, RemoteProtocolError, StorageFull
from folkmoot.core.replica.admission import admitted, wrong_codecs
from folkmoot.core.replica.connection import ClientConnection
from folkmoot.core.replica.storage_full import sift

if TYPE_CHECKING:
    from folkmoot.core.replica.clients import Clients

_CODEC_KEY_BYTES = CODEC_KEY.encode()
ACKNOWLEDGE_S = 30.0
"""So long a client may leave answers unacknowledged that keep its next commands out of the log."""


class CommandGate:
    """Takes and refuses the commands of a server's clients."""

    def __init__(self, clients: Clients) -> None:
        self._clients = clients
        self._replica = clients.replica
        self._limits = clients.replica.config.limits
        self._parts_max = frame_parts_max(self._limits)

    def take(self, connection: ClientConnection, body: bytes, now: float) -> None:
        """Take a COMMANDS frame, or refuse it."""
        session_id, first, low_water, _ = commands_header(body)
        clients, replica, outstanding = self._clients, self._replica, self._replica.outstanding
        is_own = session_id != 0 and session_id == connection.session_id
        if not is_own and not clients.is_for(connection, session_id, FrameType.COMMANDS):
            return
        expected = outstanding.sessions[session_id].next_sequence
        if first != expected and not self._may_skip_to(connection, first):
            return
        check_count(FrameType.COMMANDS, body, self._limits.frame_operations_max)
        operations = decode_operations(body, self._parts_max)
        count = len(operations)
        clients.backlog.work += count
        # A client that acknowledges what it cannot have is taken to have what came before.
        unacknowledged = first + count - 1 - min(low_water, first - 1)
        if unacknowledged > self._limits.session_window or outstanding.size_bytes:
            overload = self._overload(session_id, unacknowledged, len(body))
            if overload is not None:
                self._refuse(connection, first, Overloaded.code, overload)
                return
        group = Group(Kind.COMMANDS, count, body, operations)
        if replica.multiplexer.sessions.policy.is_active:  # first: other refusals tell more
            group = replica.gatekeeper.sift(connection, group, now)
        group = admitted(group, replica.multiplexer, replica.member_types)
        if _CODEC_KEY_BYTES in body:  # cheaper than a loop over the operations
            state = replica.multiplexer
            if records := wrong_codecs(group.decoded, first, state.directory):
                self._refuse(
                    connection, first, CodecMismatch.code, encode_refusal(state.index, records)
                )
                return
        shortage = replica.shortage(now)
        if shortage is not None:
            is_new = low_water >= connection.resumed_at
            session = replica.multiplexer.sessions.get(session_id)
            opened, sequence = ({}, 0) if session is None else (session.opened, session.sequence)
            is_freeing = partial(
                replica.multiplexer.directory.is_freeing,
                opened=opened,
                opening=set(),
                may_come=not is_new or first > sequence + 1,
            )
            taken = sift(group, shortage, is_freeing, is_new=is_new)
            if taken is None:
                self._refuse(connection, first, StorageFull.code, shortage.message())
                return
            group = taken
        connection.refused_from = 0
        if replica.gatekeeper.record is not None:
            replica.gatekeeper.audit_commands(connection, group)
        outstanding.add_commands(session_id, group, now)

    def look_at_held(self, now: float) -> None:
        """Let sessions go on that have acknowledged their answers; give up on those that do not.

        Half of the room must be free, so that each time much is done of what is routed again.
        """
        replica = self._replica
        for session_id, since in list(replica.outstanding.held.items()):
            sessions = replica.multiplexer.sessions
            session = sessions.get(session_id)
            assert session is not None, f"session {session_id} is held here, and has ended"
            bytes_max = sessions.kept.bound(self._limits.session_result_bytes_max)
            if 2 * session.result_bytes <= bytes_max:
                replica.outstanding.release(session_id)
            elif now - since > ACKNOWLEDGE_S:
                text = (
                    f"session {session_id} has not acknowledged answers of {session.result_bytes} "
                    f"bytes within {ACKNOWLEDGE_S:g} s"
                )
                self._clients.refuse(self._clients.by_session[session_id], Overloaded(text))

    def _may_skip_to(self, connection: ClientConnection, first: int) -> bool:
        """Whether commands may go on from sequence `first`, which is not the next one.

        They may where earlier copies of those between were applied while the client was sending
        again what came before. False where they were sent before the client learned that an earlier
        frame was refused. Raises RemoteProtocolError for any other gap, and for what came already.
        """
        session_id, replica = connection.session_id, self._replica
        expected = replica.outstanding.expected(session_id)
        if first < expected:
            raise RemoteProtocolError(f"COMMANDS from sequence {first} again, expected {expected}")
        if connection.refused_from:
            return False
        session = replica.multiplexer.sessions.get(session_id)
        if session is None or first > session.sequence + 1:
            raise RemoteProtocolError(f"COMMANDS from sequence {first}, expected {expected}")
        replica.outstanding.skip_to(session_id, first)
        return True

    def _overload(self, session_id: int, unacknowledged: int, size_bytes: int) -> str | None:
        """Say which limit keeps commands out; None: they may be taken.

        `unacknowledged` are the session's commands whose answers the client does not have, with
        these. No more answers than the window has are kept: what lies beyond could never be
        applied.
        """
        replica, window = self._replica, self._limits.session_window
        outstanding = replica.outstanding
        if unacknowledged > window:
            return (
                f"server {replica.node_id}: {unacknowledged} commands of this session would have "
                f"no acknowledged answer; {window} may (session_window, which WELCOME tells)"
            )
        if outstanding.is_full(session_id, size_bytes):
            return (
                f"server {replica.node_id}: {size_bytes} bytes of commands, while "
                f"{outstanding.size_bytes} wait for the log, are too many (pending_bytes_max is "
                f"{outstanding.bytes_max}), or the session must acknowledge its answers first"
            )
        return None

    def _refuse(self, connection: ClientConnection, first: int, code: str, why: str) -> None:
        """Take nothing from sequence `first` on, until it comes again."""
        connection.refused_from = first
        if connection.reads_behind:
            self._replica.reads.refused(connection, first)
            self._clients.let_reads_go(connection)
        connection.send(FrameType.REFUSED_COMMANDS, first, code, why)
