"""The base class of requests that a calling thread sends without the event loop."""

from __future__ import annotations

from typing import Any

from folkmoot.core.session.loan import LentRequest
from folkmoot.core.session.pipeline import Command
from folkmoot.core.session.queries import Query

PUBLISHED, SENT, RECEIVED, STEPS = 2, 5, 7, 10
"""Indexes into the steps of `Loan.exchange`: recording the request as pending, sending it, and
receiving the reply. `STEPS` is the number of steps.
"""


class Exchange:
    """One request that a calling thread sends on the session's socket, bypassing the event loop.

    Subclasses implement `adopt`, for the case that the event loop has to finish the request.
    """

    __slots__ = ("request", "results", "sent_at")
    request: LentRequest
    sent_at: float
    results: list[Any]
    """The return value of each step of `Loan.exchange` that has run. Initially empty."""

    @property
    def is_published(self) -> bool:
        """Whether the request was stored in `Loan.pending`, so the caller must not send it again.

        Unless the calling thread completes the request with `Loan.commit`, the event loop finishes
        it.
        """
        return len(self.results) > PUBLISHED

    def adopt(self) -> Command | Query:
        """Return the operation for the session to track. Called in the event loop."""
        raise NotImplementedError
