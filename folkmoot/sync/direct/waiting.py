"""Lets a thread wait for a grant on the socket, and confirm it, while the event loop sleeps.

The request stays pending during the wait, although its result has arrived. So if anything but the
grant's event comes, or the loop wakes, the loop adopts the request and handles all the data again.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from folkmoot.client.resource import Call
from folkmoot.client.session.loan import LentCommand
from folkmoot.core.types import Duration, seconds
from folkmoot.sync.direct.exchange import Exchange, new_command, unsent

if TYPE_CHECKING:
    from folkmoot.client.session.loan_grants import LentClaim
    from folkmoot.primitives.grants.claim import Claim
    from folkmoot.sync.direct.loan import Loan

LISTEN_S = 0.1
"""The longest time that a thread waits for a grant itself. The event loop continues the wait."""
LISTEN_SHARE = 0.2
"""The same as a share of the timeout. Before that ends, the loop asks for the holder's name."""
LISTENS_FROM_S = 0.25
"""The event loop does all of a wait with a shorter timeout."""


def listening_time(timeout: Duration | None) -> float:
    """Return how many seconds of a wait with this timeout a thread may spend on the socket."""
    if timeout is None:
        return LISTEN_S
    timeout_s = seconds(timeout)
    return 0 if timeout_s < LISTENS_FROM_S else min(LISTEN_S, LISTEN_SHARE * timeout_s)


class DirectConfirm(Exchange):
    """The confirmation of a grant that a thread has waited for (`grants/confirmation.py`)."""

    __slots__ = ("_event", "_reopen")

    def __init__(
        self,
        loan: Loan,
        granted: LentClaim,
        key: int,
        event: tuple[int, list[Any]],
        reopen: Callable[[], Claim],
    ) -> None:
        """`reopen` returns the waiting claim, if the event loop has to take over."""
        self.results = []
        self._event, self._reopen = event, reopen
        resource_id, token = granted.resource_id, event[1][1]
        args, fence = (resource_id, key), (resource_id, token)
        command = new_command(loan.client.directory, "confirm_grant", args, fence)
        self.request = LentCommand(loan.session, granted.progress, command)

    def adopt(self) -> Call[Any]:
        """Give the event to the claim, and return the confirmation that it would have sent."""
        claim, (index, payload) = self._reopen(), self._event
        return unsent(claim.client, lambda: claim.on_event(index, "grant", payload))
