"""Reports machine faults to the other members through the log, and compares their reports.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

import math

from folkmoot.core.protocol.levels import PROGRAM, level_of
from folkmoot.core.replica.local_member import LocalMember
from folkmoot.core.replica.outstanding_commands import OutstandingCommands
from folkmoot.core.state.apply_results import Applied
from folkmoot.core.state.machine_faults.votes import SETTLED_MS, STARTUP_INDEX_LEVEL, Findings


class FaultReporter:
    """Tells the other members, through the log, which state machines have failed on this member.

    It also passes the members' applied fault reports to `Findings`, which compares them.
    """

    def __init__(
        self, local: LocalMember, findings: Findings, outstanding: OutstandingCommands
    ) -> None:
        self._member = local
        self.findings = findings
        self._outstanding = outstanding
        self._startup_index = local.raft.last_index
        """The last log index at startup."""

    def turn(self, now: float) -> None:
        """Queue this member's fault report for the log, if one is due."""
        if not self.findings.is_quiet and self._may_report:
            level = level_of(self._member.multiplexer.levels, PROGRAM)
            startup_index = self._startup_index if level >= STARTUP_INDEX_LEVEL else None
            found = self.findings.next_report(now, startup_index)
            if found is not None:
                self._outstanding.add_findings(found)

    def deadline(self, now: float) -> float:
        """Return when `turn` is next due."""
        if not self.findings.is_quiet and self._may_report:
            return max(self.findings.deadline(), now)
        return math.inf

    def compare(self, applied: Applied) -> None:
        """Log the state machine faults of a batch, and compare them with other members' reports."""
        for failed in applied.failed:
            self._member.trace(failed)
        multiplexer = self._member.multiplexer
        quorums = self._member.raft.configuration_at(multiplexer.index).quorums
        self.findings.applied(applied, multiplexer.directory.resources, quorums)

    def is_unsettled(self, now: float) -> bool:
        """Return whether this leader's next batch needs FLAG_UNSETTLED.

        A batch without the flag implies that the leader has applied all entries older than
        SETTLED_MS, and has reported any faults in them.
        """
        raft, index = self._member.raft, self._member.multiplexer.index
        log = raft.state.log
        return not self.findings.is_quiet or (
            index < log.last_index
            and raft.leader_time(now) - log.log_time_at(index + 1) >= SETTLED_MS
        )

    @property
    def _may_report(self) -> bool:
        """Whether this member may submit a report of its state machine faults.

        A leader must be known, and the log entries that existed at startup must be applied.

        Those entries may already contain this member's report.
        """
        raft = self._member.raft
        replay_end = min(self._startup_index, raft.last_index)
        return raft.leader is not None and self._member.multiplexer.index >= replay_end
