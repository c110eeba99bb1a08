"""The state table of a lease in one client, and the rules for giving up a lease's grant.

Pure: no I/O, no clock, no randomness. In `primitives/grants`, `lease_state.py` applies
`TRANSITIONS`, and `lease_claim.py` applies `RELEASE_FORMS`. Each of a lease's claims also follows
`claim_states.py`, and its unanswered commands follow `outcomes.py`.
"""

from __future__ import annotations

from enum import StrEnum, auto


class State(StrEnum):
    """What a client knows of a lease. `check()` passes only in LIVE, before the deadline."""

    UNCONFIRMED = auto()
    """The client cannot rely on the lease, although it may be alive in the cluster."""
    LIVE = auto()
    ENDED = auto()


class Input(StrEnum):
    """Something that happens to a lease."""

    ANSWER = auto()
    """The cluster reported the remaining time, which extends the deadline."""
    OUTDATED_ANSWER = auto()
    """The same, but for a request that preceded this client's latest REVOKE."""
    MISSED_DEADLINE = auto()
    """The local deadline has passed. The claims made so far are lost, even after a later ANSWER."""
    REVOKE = auto()
    """This client is about to send or resend a revocation. The claims end first."""
    END = auto()
    """The cluster reported that the lease has expired or was revoked."""


_UNTIL_ENDED = {
    Input.ANSWER: State.LIVE,
    Input.MISSED_DEADLINE: State.UNCONFIRMED,
    Input.REVOKE: State.UNCONFIRMED,
    Input.END: State.ENDED,
}
TRANSITIONS: dict[State, dict[Input, State]] = {
    State.UNCONFIRMED: _UNTIL_ENDED,
    State.LIVE: _UNTIL_ENDED,
    State.ENDED: {},
}
"""The next state. An input that a state does not list is ignored."""


class ReleaseForm(StrEnum):
    """The command that gives up a grant which several calls of a lease can share."""

    PLAIN = auto()
    """Ends the grant for all calls."""
    CONDITIONAL = auto()
    """A withdrawal with this call's ID. The machine keeps the grant if any other call has requested
    it, whether earlier or later. A queue stores no call IDs, so it always keeps a delivered job.
    """


class Release(StrEnum):
    """Why a grant is given up."""

    REQUESTED = auto()
    ACKNOWLEDGED = auto()
    """A job is done. However late that is reported, it gives no call's work to a rival."""
    IN_DOUBT = auto()
    """The lease missed its deadline, or a releasing transaction has an unknown outcome."""


RELEASE_FORMS = {
    Release.REQUESTED: (ReleaseForm.PLAIN, ReleaseForm.CONDITIONAL),
    Release.ACKNOWLEDGED: (ReleaseForm.PLAIN, ReleaseForm.PLAIN),
    Release.IN_DOUBT: (ReleaseForm.CONDITIONAL, ReleaseForm.CONDITIONAL),
}
"""The first form of a shared grant's release, and its form once its caller has returned and its
session has ended. The lease's next user may have the same grant by then, and must keep it.
"""
