"""Runs a server's periodic tasks, in order, in the turns in which one is due.

Pure: no I/O, no clock, no randomness.

Ordinary turns skip all of this. Each task reports its next deadline, and none is polled before the
earliest one. A rare event that may create work calls `MaintenanceTimer.request`: a new leader, a
session that opens or ends, a finished disk job, or an unusual frame. A state machine's new
deadline, such as a wait's timeout, is too frequent for that, and only moves the timer.
"""

from __future__ import annotations

import math

from folkmoot.core.raft import Role
from folkmoot.core.replica.local_member import LocalMember
from folkmoot.core.replica.maintenance.fault_reporter import FaultReporter
from folkmoot.core.replica.maintenance.limit_survey import LimitSurvey
from folkmoot.core.replica.maintenance.members import MemberMaintenance
from folkmoot.core.replica.maintenance.storage import StorageMaintenance
from folkmoot.core.replica.maintenance_timer import MaintenanceTimer
from folkmoot.core.replica.process_watch import ProcessWatch
from folkmoot.core.replica.routing import Router
from folkmoot.core.replica.serving.access_control import AccessControl
from folkmoot.core.replica.serving.command_gate import CommandGate
from folkmoot.core.state.apply_results import Applied


class Maintenance:
    """The periodic work of one server.

    - No task is due before the timer's `due_at`, unless `request` was called since.
    """

    def __init__(
        self,
        local: LocalMember,
        timer: MaintenanceTimer,
        members: MemberMaintenance,
        storage: StorageMaintenance,
        faults: FaultReporter,
        router: Router,
        processes: ProcessWatch,
        gate: CommandGate,
        access_control: AccessControl,
        limits: LimitSurvey,
    ) -> None:
        self._member = local
        self._timer = timer
        self._members = members
        self._storage = storage
        self._faults = faults
        self._router = router
        self._processes = processes
        self._gate = gate
        self._access_control = access_control
        self._limits = limits
        self._outstanding = router.outstanding
        self.awaits_leader_ready = False
        """Whether this server is the leader, but is not yet ready to propose."""
        self.awaits_deadline = False
        """Whether the maintenance timer currently ignores the state machines' deadlines.

        It does so when an entry that is already in the log will trigger the earliest deadline. But
        an entry before that one could cancel the deadline, and no timer would then be set for later
        deadlines. While this flag is set, `Applier` therefore requests maintenance after each
        batch.
        """

    def before(self, now: float) -> None:
        """Run the tasks that may produce messages and writes, before this turn routes commands."""
        self._timer.was_requested = False
        if self._outstanding.held:
            self._gate.review_held(now)
        self._storage.before(now)
        self._access_control.review()
        self._member.raft.tick(now)
        self._members.turn(now)
        self._faults.turn(now)
        self._processes.turn(now)

    def after(self, now: float, applicable: int) -> None:
        """Run the tasks that follow applying entries, and schedule the next maintenance.

        `applicable` is the highest log index that is both committed and durable on this server.
        """
        raft, timer = self._member.raft, self._timer
        self._storage.after(now, applicable)
        self._member.history.turn(raft.state, self._router.counts.sessions_lost, now)
        self._limits.turn(now)  # needs no deadline, because storage maintenance runs regularly
        timer.due_at = now if timer.was_requested else self._deadline(now)
        self.awaits_leader_ready = raft.role is Role.LEADER and not raft.is_leader_ready
        self.awaits_deadline = self._router.is_deadline_in_log
        timer.poll_at = -math.inf if self._is_waiting else timer.due_at

    def compare(self, applied: Applied) -> None:
        """Handle the machine faults and fault reports of an applied batch."""
        self._faults.compare(applied)
        self._storage.hold_compaction()
        self._timer.request()

    @property
    def _is_waiting(self) -> bool:
        """Whether maintenance must run in every turn, because any input could unblock a task."""
        return (
            bool(self._outstanding.held)
            or not self._faults.findings.is_quiet
            or self._storage.is_waiting
            or self._members.is_waiting
            or self.awaits_leader_ready
            or self._router.is_ending_sessions
        )

    def _deadline(self, now: float) -> float:
        retry_at = self._outstanding.retry_at()
        return min(
            self._member.raft.deadline(),
            self._members.deadline(),
            math.inf if retry_at is None else retry_at,
            self._faults.deadline(now),
            self._storage.deadline(now),
            self._router.deadline(now),
            self._processes.due_at,
        )
