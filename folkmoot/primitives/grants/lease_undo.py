"""The command that gives up a grant or an entry of a lease, across sessions.

The end of a session frees nothing of a lease, so the command is resent until the cluster answers.
Once its caller has returned, it is resent only in a form that cannot undo a later call:

    1. a block ends during an outage, and its release is lost
    2. the lease's next user acquires the same lock, and gets the same token
    3. the first client reconnects: a plain release would now end the second user's lock
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from folkmoot.client.resource import ResourceHandle, Undo
from folkmoot.client.session.outcomes import OutcomeRule, OutcomeTracker
from folkmoot.client.session.pipeline import Command, SentOperation
from folkmoot.core.errors import OutcomeUnknown, SessionEnded
from folkmoot.core.protocol.lease_scope import LeaseScope
from folkmoot.core.types import Duration

LeaseCommand = tuple[str, tuple[object, ...], LeaseScope]
"""An operation's name, its arguments, and the lease that it acts for."""


class LeaseUndo(Undo):
    """Sends `command`, and resends it after each lost session.

    `late` replaces it when the caller has returned and the first session is over. If `late` is
    None, nothing more is sent. `subject` names the command in the warning that it is unconfirmed.
    """

    def __init__(
        self,
        resource: ResourceHandle,
        command: LeaseCommand,
        late: LeaseCommand | None,
        rule: OutcomeRule,
        subject: str,
    ) -> None:
        super().__init__(resource, *command)
        self.earlier = OutcomeTracker(rule)
        """The attempts in sessions that have ended."""
        self.on_answer: Callable[[LeaseUndo], None] | None = None
        """Called with the cluster's answer. It may complete `waiter`, to hide an error."""
        self._command, self._late, self._subject = command, late, subject
        self._has_caller = True
        self._is_in_first_session = resource.session_id != 0

    async def wait(self, timeout: Duration | None = None) -> Any:
        """Wait for the answer, as the command's only caller."""
        try:
            with self.earlier:
                return await super().wait(timeout)
        finally:
            self.caller_returned()

    def caller_returned(self) -> None:
        """Record that nobody waits for the answer any longer. Idempotent."""
        self._has_caller = False
        self._replace_if_late()

    def run_out(self) -> None:
        """End the caller's wait. The command continues in the background."""
        self.waiter.set_exception(OutcomeUnknown(f"{self.describe()}: no answer"))
        self.warn()

    def warn(self) -> None:
        """Log once that the command is unconfirmed."""
        subject, self._subject = self._subject, ""
        if subject:
            self.resource.client.warn(self.earlier.rule.warning(subject))

    def finished(self) -> None:
        """Deliver the cluster's answer, or resend the command if its session was lost."""
        on_answer = self.on_answer
        if not isinstance(self.error, SessionEnded | OutcomeUnknown):
            self.on_answer = None  # a reference cycle would keep the resource open
            if on_answer is not None:
                on_answer(self)
            super().finished()
        elif self.resource.client.has_ended:
            super().finished()
            self.warn()
        else:
            self.earlier.add(self)
            self._is_in_first_session = False
            Command.__init__(self, self.target, *self._command)
            self.issue()
            self._replace_if_late()

    def _replace_if_late(self) -> None:
        if self._has_caller or self._is_in_first_session or self.sequence or self.answered:
            return
        if self._late is None:
            self.resource.client.core.pipeline.withdraw(self)
        else:
            SentOperation.__init__(self, self.target, *self._late)  # keeps its place in the outbox
        self.warn()
