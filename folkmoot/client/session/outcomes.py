"""What the client does and reports when a command was sent and has no answer.

Pure: no I/O, no clock, no randomness. A call that sent nothing, or whose commands were all refused,
reports `applied == "no"` and undoes nothing. For all others:

    Command                    Session is lost   Caller stops waiting     Report
    write, rate permit         fail              drop it if possible      "maybe"
    session's acquire or join  fail              withdraw                 "no"
    barrier arrival            fail              withdraw                 "maybe" unless withdrawn
    lease's acquire            resend            withdraw conditionally   "maybe" unless withdrawn
      with `keep_place`        resend            nothing                  "maybe" unless queued
    lease's join, renew, end   resend            nothing                  "maybe"
    session's release          finished          keep sending             success
    job's outcome, `begin`     finished          keep sending             warning
    lease's release or leave   resend            resend conditionally     warning
    lease's `keep`             fail              resend unless shared     "maybe"
    release in a transaction   fail, withdraw    withdraw                 "maybe", and not held

The end of a session removes whatever the session owns, so it settles the session's own acquires and
releases. A plain write is one command, whose error already has the right `applied`. The other rows
have a `OutcomeRule` below. `lease_states.py` explains the conditional commands.
"""

from __future__ import annotations

from typing import NamedTuple, Self

from folkmoot.client.session.pipeline import Command
from folkmoot.core.errors import Applied, FolkmootError


class OutcomeRule(NamedTuple):
    """How one kind of command is reported while its outcome is unknown."""

    advice: str
    """The end of the error message or warning: what may have happened, and the remedy."""
    applied: Applied = "maybe"

    def warning(self, subject: str) -> str:
        """Return the text to log for a command that has no caller to receive an error."""
        return f"{subject} is not confirmed; {self.advice}"


READ_ONLY = OutcomeRule("", applied="no")
RATE_PERMIT = OutcomeRule("the permits may have been used")
ARRIVAL = OutcomeRule("this party may have been counted, so check the state before you wait again")
LEASE_ACQUIRE = OutcomeRule(
    "the lease may hold the grant or a place in its queue: repeat the call (with the same "
    "request_key, if it has one), or revoke the lease"
)
LEASE_JOIN = OutcomeRule("the entry may have been added: repeat the call, or call leave()")
LEASE_UPDATE = OutcomeRule("an earlier attempt may have been applied: repeat the call")
LEASE_RELEASE = OutcomeRule("the client repeats it until a server answers or the client closes")
LEASE_SHARED_RELEASE = OutcomeRule(
    "the lease may keep the grant until it ends: acquire and release it again with the same lease "
    "(and request_key, if it has one), or revoke the lease"
)
LEASE_LEAVE = OutcomeRule(
    "the lease may keep the entry until it ends: call leave() again, or revoke the lease"
)
JOB_OUTCOME = OutcomeRule("the job may count as a failed attempt, and be delivered again")
OCCURRENCE = OutcomeRule("it may not run in any process")


class OutcomeTracker:
    """Whether one public call may have taken effect, over all of its attempts and sessions.

    As a context manager, it applies `report` to the error that leaves the call.

    - Once an attempt is unanswered, only `clear` makes `may_be_applied` false. The refusal of a
      later attempt does not, because it says nothing about the earlier one.
    """

    __slots__ = ("_earlier", "_latest", "rule")

    def __init__(self, rule: OutcomeRule) -> None:
        self.rule = rule
        self._earlier = False
        self._latest: Command | bool = False
        """The latest attempt or, if it came with its answer, whether it may have been applied."""

    @property
    def may_be_applied(self) -> bool:
        """Whether any attempt was sent and not refused."""
        latest = self._latest
        return self._earlier or (latest if isinstance(latest, bool) else latest.may_be_applied)

    def add(self, command: Command) -> None:
        """Record an attempt. The previous one must have finished or been withdrawn."""
        self._earlier = self.may_be_applied
        self._latest = command.may_be_applied if command.answered else command

    def discard_latest(self) -> None:
        """Record the cluster's answer that the latest attempt has left no effect."""
        self._latest = False

    def clear(self) -> None:
        """Record the cluster's answer that no attempt has left an effect."""
        self._earlier, self._latest = False, False

    def report(self, error: BaseException | None) -> None:
        """Correct an error that would deny an effect which the call may have had."""
        is_in_doubt = self.may_be_applied and self.rule.applied != "no"
        if is_in_doubt and isinstance(error, FolkmootError) and error.applied == "no":
            error.applied = self.rule.applied
            error.args = (f"{Exception.__str__(error)}; {self.rule.advice}",)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        self.report(error)
