"""Confirming a grant that the cluster may still take back.

`core/state/sessions/provisional.py` is the server side. It takes back a grant if the waiter goes
silent without confirming, so that a paused or dead process does not become the holder. The claim
stays WAITING until its confirmation has committed, so a timeout, a cancellation, a close or a
hand-over treats it like any other waiter.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Protocol

from folkmoot.client.resource import ResourceHandle, Undo
from folkmoot.client.session.requests import Ending
from folkmoot.core.errors import Fenced, FolkmootError, OutcomeUnknown, SessionEnded
from folkmoot.core.protocol.lease_scope import LeaseScope


class WaitDropped(Exception):
    """The acquiring code must request its claim again.

    The cluster dropped the claim while this client was silent. For a lease, the session may instead
    have ended, or another call may have withdrawn the claim.
    """

    def __init__(self, *, was_granted: bool = False, error: FolkmootError | None = None) -> None:
        super().__init__("the claim was dropped")
        self.was_granted = was_granted
        self.error = error
        """The error to raise if no time is left to ask again. The default is the timeout error."""


class _Claim(Protocol):
    resource: ResourceHandle
    key: int
    scope: LeaseScope | None


class Confirmation:
    """Tells the cluster that this client has received the grants of one acquiring call.

    `grants` are (claim, token) pairs. `on_done` is called when all responses have arrived, unless a
    grant or the session has ended meanwhile.
    """

    def __init__(
        self, grants: Iterable[tuple[_Claim, int]], on_done: Callable[[Confirmation], None]
    ) -> None:
        self.error: FolkmootError | None = None
        self.revocation: Ending | None = None
        """Set if the cluster asked for the grant's release while the confirmation was pending."""
        self._on_done = on_done
        self._missing = len([_Confirm(self, claim, token).issue() for claim, token in grants])

    def answered(self, error: FolkmootError | None) -> None:
        """Count the response to one confirmation, and call `on_done` after the last.

        If the grant or the session has ended, the response is not counted, and `on_done` never
        runs.
        """
        if isinstance(error, Fenced | SessionEnded | OutcomeUnknown):
            return  # an event, or the end of the session, tells the waiter the exact cause
        self._missing -= 1
        self.error = self.error or error
        if not self._missing:
            self._on_done(self)


class _Confirm(Undo):
    __slots__ = ("_confirmation",)

    def __init__(self, confirmation: Confirmation, claim: _Claim, token: int) -> None:
        resource_id = claim.resource.resource_id
        scope = claim.scope and claim.scope._replace(fence_resource=resource_id, fence_token=token)
        name, args = "confirm_grant", (resource_id, claim.key)
        super().__init__(claim.resource.client.directory, name, args, scope or (resource_id, token))
        self._confirmation = confirmation

    def finished(self) -> None:
        self._confirmation.answered(self.error)
