"""A transaction that a thread sends on a borrowed session.

Pure: no I/O, no clock, no randomness. `loan.py` has the rules of a loan.
"""

from __future__ import annotations

from collections.abc import Sequence

from folkmoot.client.session.loan import (
    BareCommand,
    LentCommand,
    LentRequest,
    NeedsLoop,
    Progress,
    SessionLoan,
    only_success,
)
from folkmoot.client.session.pipeline import Command
from folkmoot.core.protocol.client_frames import PARTS_MIN, RESULTS, commands_frame


class LentMember(LentCommand):
    """One command of a transaction. It has no frame of its own."""

    def __init__(self, loan: SessionLoan, command: Command | BareCommand, sequence: int) -> None:
        self._loan, self._command = loan, command
        self.sequence, self.resource_id = sequence, command.target.id
        head, self._by_name = command.head()
        self.operation = head + command.body
        # New arguments would change how the session encodes the transaction's later commands.
        if self._by_name and command.arguments != command.target.config:
            raise NeedsLoop

    def accept_result(self, value: object, index: int) -> bool:
        """Record the command's result. Return whether that is possible without the event loop."""
        self.value, self.index = value, index
        return self._accept_changes() and not self._command.target.warns_of(self.note)


class LentTransaction(LentRequest):
    """The commands of a transaction, after the marker that joins them, in one frame."""

    def __init__(
        self, loan: SessionLoan, progress: Progress, commands: Sequence[Command | BareCommand]
    ) -> None:
        """Build the frame. Raises NeedsLoop if it is too large."""
        self._loan, self._before = loan, progress
        last, directory = loan.sequence + progress[0], loan.core.targets.directory
        marker = BareCommand(directory, directory.config, "together", (len(commands),))
        self._marker, *self.members = (
            LentMember(loan, command, sequence)
            for sequence, command in enumerate((marker, *commands), last + 1)
        )
        operations = [self._marker.operation, *(member.operation for member in self.members)]
        if (
            len(operations) > loan.operations_max
            or sum(map(len, operations)) > loan.bytes_max
            or sum(command.parts for command in commands) > PARTS_MIN
        ):
            raise NeedsLoop
        self.frame = commands_frame(loan.session_id, last + 1, last, loan.events.last, operations)

    def accept(self, data: bytes) -> bool:
        """Return whether the transaction was applied. Each of `members` then has its `value`."""
        count = len(self.members)
        fields = only_success(data, RESULTS, self._marker.sequence, 1 + count)
        if fields is None or fields[2][0] is not None:
            return False
        changes = self.changes = []
        for position, member in enumerate(self.members, 1):
            if not member.accept_result(fields[2][position], fields[1] - count + position):
                return False
            changes += member.changes
        commands, reads, seen_index, size_bytes, closes, considered = self._before
        commands, seen_index = commands + 1 + count, max(seen_index, fields[1])
        self.progress = commands, reads, seen_index, size_bytes + len(data), closes, considered
        return True

    def adopt(self, operation: list[Command], sent_at: float) -> None:
        """Make the session track the marker and the commands in `operation` as in flight."""
        core = self._loan.core
        # This marks them as a transaction, which the pipeline keeps whole if it must resend them.
        core.pipeline.issue_together(operation)
        core.pipeline.withdraw(operation[0])
        core.pipeline.adopt(operation, self._loan.session_id, sent_at)
        core.heartbeats.sent()
        core.connector.failure_detector.expect_response(sent_at)
