"""The base class of requests that a calling thread sends without the event loop."""

from __future__ import annotations

from typing import Any

from folkmoot.core.session.loan import LentRequest
from folkmoot.core.session.pipeline import Command
from folkmoot.core.session.queries import Query

PUBLISHED, SENT, RECEIVED, STEPS = 2, 5, 7, 10
"""The indexes of the publish, send and receive steps in `Loan.exchange`, and the number of
steps.
"""


class Exchange:
    """One request that a calling thread sends on a borrowed socket.

    Subclasses implement `adopt`, for the case that the event loop has to finish the request.
    """

    __slots__ = ("request", "results", "sent_at")
    request: LentRequest
    sent_at: float
    results: list[Any]
    """The return value of each step of `Loan.exchange` that has run. Initially empty."""

    @property
    def is_published(self) -> bool:
        """Whether the request was recorded on the loan, after which it is certain to be sent.

        If the calling thread does not commit the result, the event loop finishes the request.
        """
        return len(self.results) > PUBLISHED

    def adopt(self) -> Command | Query:
        """Return the operation for the session to track. Called in the event loop."""
        raise NotImplementedError
