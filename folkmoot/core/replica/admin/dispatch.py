"""Authorizes, dispatches and audits ADMIN frames.

Pure: no I/O, no clock, no randomness.

Each server answers for itself. A client that wants the whole picture asks every member.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from folkmoot.core.errors import BadCommand, FolkmootError
from folkmoot.core.protocol.client_frames import FrameType, decode, encode
from folkmoot.core.replica.admin.member_requests import MemberRequests
from folkmoot.core.replica.admin.session_requests import SessionRequests
from folkmoot.core.replica.admin.status import StatusReport
from folkmoot.core.replica.membership.upgrade import Upgrade
from folkmoot.core.replica.serving.access_control import AccessControl
from folkmoot.core.replica.serving.backlog import WorkMeter
from folkmoot.core.replica.serving.connection import ClientConnection
from folkmoot.core.replica.serving.read_gate import ReadGate
from folkmoot.core.replica.serving.read_queue import PendingRead
from folkmoot.core.snapshot.backups import Backups
from folkmoot.core.state.access.policy import ANYBODY
from folkmoot.core.state.contract.signature import Operation, operation_of
from folkmoot.core.state.machine import declared_action

ADMIN_WORK = 100
"""The cost of one admin request, in the work units of serving/backlog.py."""
_OPERATIONS: Mapping[type, str] = {
    StatusReport: "status history metrics report count_queues queues largest_queues flagged_jobs",
    SessionRequests: "sessions request_rates owners process_holder lease explain report_loss",
    MemberRequests: "transfer_leader request_transfer drain probe "
    "join remove_member promote_member demote_member",
    Upgrade: "finish_upgrade",
}
ADMIN_OPERATIONS: Mapping[str, Operation] = {
    name: operation_of("admin", getattr(owner, name))
    for owner, names in _OPERATIONS.items()
    for name in names.split()
}
"""The admin operations by name, except for backups. A request's arguments are validated against the
handler's type annotations, as for a state machine's commands.
"""
_ACTIONS = {name: declared_action(one.function) for name, one in ADMIN_OPERATIONS.items()}
_CENSORED = frozenset({"status", "history"})
_UNAUDITED = frozenset(
    {
        "sessions",
        "request_rates",
        "owners",
        "process_holder",
        "lease",
        "largest_queues",
        "flagged_jobs",
        "snapshot_read",
        "snapshot_end",
    }
)
"""Read-only operations that tools call repeatedly, and that would flood the audit trail."""


def action_of(operation: str) -> str:
    """Return the access right that an admin operation needs. Backup operations need "admin"."""
    return _ACTIONS.get(operation, "admin")


ANSWER_BYTES_PER_WORK = 512
"""The response bytes that count as one unit of work (see serving/backlog.py). Responses are charged
because a 30-byte request can produce a megabyte.
"""


class AdminRequests:
    """Routes each admin operation to the component that implements it."""

    def __init__(
        self,
        parts: tuple[StatusReport, SessionRequests, MemberRequests, Upgrade],
        backups: Backups,
        access_control: AccessControl,
        read_gate: ReadGate,
        meter: WorkMeter,
    ) -> None:
        self._handlers = {
            name: getattr(part, name) for part in parts for name in _OPERATIONS[type(part)].split()
        }
        self._backups = backups
        self._access_control = access_control
        self._read_gate = read_gate
        self._meter = meter

    def take(self, connection: ClientConnection, body: bytes, now: float) -> None:
        """Handle an ADMIN frame from a client.

        If the operation needs an access right and this server's access rules may be stale, the
        request is queued until this server has caught up with the log.
        """
        self._meter.work += ADMIN_WORK
        request = decode(FrameType.ADMIN, body)
        if self._access_control.must_catch_up(connection) and action_of(request[1]) != ANYBODY:
            read = PendingRead(connection, 0, 0, 0, 0, body, 0, is_admin_request=True)
            self._read_gate.evict_for(read)
            self._read_gate.when_current(read)
        else:
            self._answer(connection, request, now)

    def _answer(self, connection: ClientConnection, request: list[Any], now: float) -> None:
        """Run an admin request and send its result. Backup operations may reply in a later turn."""
        request_id, operation, arguments = request

        def reply(result: object) -> None:
            code = None
            if isinstance(result, FolkmootError):
                code, result = result.code, Exception.__str__(result)
            frame = encode(FrameType.ADMIN_RESULT, request_id, code, result)
            self._meter.work += len(frame) // ANSWER_BYTES_PER_WORK
            connection.put(frame)

        backups = self._backups.operations
        access_control, action = self._access_control, action_of(operation)
        is_repeated = operation in backups and self._backups.is_saving(connection)
        try:
            access_control.check_admin_request(connection, operation, action, arguments)
            if operation in ADMIN_OPERATIONS:
                ADMIN_OPERATIONS[operation].check(arguments)
                result = self._handlers[operation](now, *arguments)
                reply(
                    access_control.censored(connection, result)
                    if operation in _CENSORED
                    else result
                )
            elif operation in backups:
                backups[operation](connection, arguments, reply, now)
            else:
                known = sorted([*ADMIN_OPERATIONS, *backups])
                raise BadCommand(f"no such operation: {operation!r}; use one of {known}")
            if action == "admin" and operation not in _UNAUDITED and not is_repeated:
                numbers = [one for one in arguments if isinstance(one, int)]
                access_control.audit("admin", connection, operation=operation, arguments=numbers)
        except FolkmootError as error:
            reply(error)
