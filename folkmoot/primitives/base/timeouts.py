"""The error that ends a timed wait for a claim.

The timeout event does not say who holds the resource, and asking afterwards would delay the error.
So a waiter asks its server shortly before the timeout, and uses the answer only if it has arrived.
"""

from __future__ import annotations

import functools
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from folkmoot.core.client.resource import ReadCall
from folkmoot.core.errors import FolkmootError, OperationTimeout, UsageError
from folkmoot.core.types import Consistency

if TYPE_CHECKING:
    from folkmoot.primitives.base.claim import Claim

HOLDER_QUERY_LEAD_S = 0.25
"""How long before its timeout a waiter asks for the holders, but not in the wait's first half."""
_TYPES_WITH_HOLDERS = frozenset({"lock", "read_write_lock", "semaphore"})


class TimedWait:
    """What a claim's timeout error reports."""

    __slots__ = ("_query", "earlier", "timeout_s")

    def __init__(self, timeout_s: float) -> None:
        self.timeout_s = timeout_s
        self.earlier: Claim | None = None
        """A grant of the waiting task or thread that blocks this wait."""
        self._query: ReadCall | None = None

    def start(self, claim: Claim) -> None:
        """Schedule the query for the holders."""
        if self.timeout_s and claim.resource.type_name in _TYPES_WITH_HOLDERS:
            delay_s = max(self.timeout_s - HOLDER_QUERY_LEAD_S, self.timeout_s / 2)
            claim.client.expire_after(_HolderTimer(claim, self), delay_s)

    def ask(self, claim: Claim) -> None:
        """Send the query without waiting for its answer."""
        query = ReadCall(claim.resource, "describe", (), Consistency.SEQUENTIAL, 0)
        with suppress(FolkmootError):  # an overloaded or closed client omits the holders
            claim.client.read(query)
            self._query = query

    def stop(self, claim: Claim) -> None:
        """Withdraw an unanswered query."""
        if self._query is not None and not self._query.done:
            claim.client.core.reads.withdraw(self._query)

    def error(self, claim: Claim, why: str) -> OperationTimeout:
        """Return the error. `why` replaces the description of the holders."""
        text = (
            f"{claim.title} was not granted in time (timeout={round(self.timeout_s, 3):g}), "
            f"and the request was withdrawn{why or self._holders()}"
        )
        # Only while the grant is held: a UsageError handler may assume that it has the lock.
        if self.earlier is None or not self.earlier.is_held:
            return claim.kind.timeout(text)
        return _reentrant_timeout(
            claim.kind.timeout,
            f"{text}; this task or thread already holds {self.earlier.title}, which is not "
            "reentrant: release it first",
        )

    def _holders(self) -> str:
        state = self._query and self._query.value
        if not isinstance(state, dict) or not state.get("holders"):
            return ""
        token, session, client, _, _, label = state["holders"][0]
        details = f"session {session}, token {token}" + (f", label {label!r}" if label else "")
        others = f" and {state['holding'] - 1} more" if state["holding"] > 1 else ""
        return f"; it was held by {client!r} ({details}){others}"


def share_earlier(claims: list[Claim]) -> None:
    """Report re-entry whichever of several claims times out first."""
    waits = [one.timed for one in claims if one.timed is not None]
    earlier = next((one.earlier for one in waits if one.earlier is not None), None)
    for one in waits:
        one.earlier = earlier


class _HolderTimer:
    __slots__ = ("_claim", "_wait")

    def __init__(self, claim: Claim, wait: TimedWait) -> None:
        self._claim, self._wait = claim, wait

    @property
    def done(self) -> bool:
        return self._claim.token > 0 or self._claim.decided.done

    def run_out(self) -> None:
        self._wait.ask(self._claim)


def _reentrant_timeout(kind: type[OperationTimeout], *args: object) -> OperationTimeout:
    """Return a timeout that is also a UsageError, which 0.3.0 raised for a second `acquire()`."""
    return _with_usage_error(kind)(*args)


@functools.cache
def _with_usage_error(kind: type[OperationTimeout]) -> type[OperationTimeout]:
    def reduce(error: OperationTimeout) -> tuple[Any, ...]:
        return _reentrant_timeout, (kind, *error.args), vars(error)

    members = {"__module__": kind.__module__, "__doc__": kind.__doc__, "__reduce__": reduce}
    return (
        kind if issubclass(kind, UsageError) else type(kind.__name__, (kind, UsageError), members)
    )
