"""Answers a single read as it arrives, on a server that is a quorum by itself.

Pure: no I/O, no clock, no randomness.

Once such a server has applied all that it has committed, its state satisfies every consistency
level. The read then needs neither a round nor a turn, which would more than double its cost. Any
read that could have to wait, or be refused, is left to `read_gate.py`.
"""

from __future__ import annotations

from typing import Any

from folkmoot.core.errors import CommandError, RemoteProtocolError
from folkmoot.core.protocol.client_frames import (
    QUESTION_BODY,
    READ,
    READ_RESULTS,
    check_operation,
    decode,
    error_fields,
)
from folkmoot.core.protocol.codec import pack_answer
from folkmoot.core.replica.local_member import LocalMember
from folkmoot.core.replica.maintenance_timer import MaintenanceTimer
from folkmoot.core.replica.routing import Counts
from folkmoot.core.replica.serving.access_control import AccessControl
from folkmoot.core.replica.serving.answer_frame import AnswerFrame
from folkmoot.core.replica.serving.connection import ClientConnection
from folkmoot.core.replica.serving.output import TURN_S, ClientOutput
from folkmoot.core.replica.timings import DELAY_MIN_S, Delay, Timings
from folkmoot.core.state.access.policy import LOCAL
from folkmoot.core.types import Consistency

BODY_BYTES_MAX = 512
"""The largest READ frame that may be answered on arrival. A larger frame takes the normal path
without being decoded here, because it is likely to hold several reads.
"""
_CONSISTENCIES = frozenset(level.value for level in Consistency)


class InstantReads:
    """Answers single reads on arrival, between main loop iterations (turns), on a sole voter.

    - A response never overtakes earlier output for the same client.
    - After TURN_S of work one read is declined, so that a flood of reads cannot postpone turns.
    """

    def __init__(
        self,
        local: LocalMember,
        answers: ClientOutput,
        access_control: AccessControl,
        timer: MaintenanceTimer,
        counts: Counts,
        timings: Timings,
    ) -> None:
        self._member = local
        self._answers = answers
        self._access_control = access_control
        self._timer = timer
        self._counts = counts
        self._timings = timings
        self._busy_s = 0.0

    def answer(self, connection: ClientConnection, body: bytes) -> bool:
        """Answer a READ frame and return True, or return False without any effect on the client."""
        local, answers = self._member, self._answers
        raft, index = local.raft, local.multiplexer.index
        if (
            not raft.state.configuration.is_alone(local.node_id)
            or not raft.is_leader_ready
            or index < raft.state.commit_index
            or len(body) > BODY_BYTES_MAX
            or not connection.greeted
            # Other identities need quota and revocation checks.
            or connection.identity not in ("", LOCAL)
            or connection.reads_waiting
            or connection.link.is_full
            or answers.ready
            or answers.unflushed
            or (began := local.clock()) >= self._timer.poll_at
        ):
            return False
        if self._busy_s >= TURN_S:
            self._busy_s = 0.0
            return False
        try:
            request_id, level, at_least, after_sequence, operations = decode(READ, body)
            if len(operations) != 1 or level not in _CONSISTENCIES or at_least > index:
                return False
            check_operation(operations[0])
        except RemoteProtocolError:
            return False
        delivery = connection.delivery
        if after_sequence > (0 if delivery is None else delivery.session.sequence):
            return False
        answers.send(connection, self._frame(connection, request_id, operations[0], index))
        if body != QUESTION_BODY:
            connection.read_rate.add(1, began)
        self._account(connection, began)
        return True

    def _frame(
        self, connection: ClientConnection, request_id: int, operation: list[Any], index: int
    ) -> bytes:
        frame = AnswerFrame()
        try:
            value = self._access_control.query(connection, connection.session_id, operation)
        except CommandError as error:
            frame.fail(error_fields(error))
        else:
            frame.values.append(pack_answer(value))
        return frame.encode(READ_RESULTS, request_id, index)

    def _account(self, connection: ClientConnection, began: float) -> None:
        now = self._member.clock()
        took_s = now - began
        self._busy_s += took_s
        self._counts.busy_s += took_s
        if took_s >= DELAY_MIN_S:
            self._timings.delayed(Delay.ANSWERING, began, now)
        if took_s >= self._timings.slow_s:
            self._timings.was_slow("read", connection.session_id, began, now)
