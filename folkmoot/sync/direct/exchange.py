"""A request that a borrower sends itself."""

from __future__ import annotations

from typing import Any

from folkmoot.core.session.loan import LentRequest
from folkmoot.core.session.pipeline import Command
from folkmoot.core.session.queries import Query

PUBLISHED, SENT, RECEIVED, STEPS = 2, 5, 7, 10
"""Positions in the steps of `Loan.exchange`, and their number."""


class Exchange:
    """One request of a borrower. Subclasses say what it becomes if the loop has to finish it."""

    __slots__ = ("request", "results", "sent_at")
    request: LentRequest
    sent_at: float
    results: list[Any]
    """What the functions of its atomic step have returned. Empty at first."""

    @property
    def is_published(self) -> bool:
        """Whether it is certain to be sent. Unless it is committed, the loop then adopts it."""
        return len(self.results) > PUBLISHED

    def adopt(self) -> Command | Query:
        """Return the operation for the session to track. Called in the event loop."""
        raise NotImplementedError
