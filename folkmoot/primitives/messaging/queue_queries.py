"""The queries of a queue. `queue_reports.py` has the public forms of their answers.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from collections.abc import Iterable
from heapq import nlargest
from itertools import chain, islice
from typing import Annotated, TypedDict

from folkmoot.core.state.contract.signature import (
    Between,
)
from folkmoot.core.state.machine import (
    ITEM_BYTES,
    QueryContext,
    needs,
    query,
)
from folkmoot.primitives.messaging.queue_jobs import (
    DELIVERED_MAX,
    QueueJobs,
)
from folkmoot.primitives.messaging.queue_reports import BlockerRow, QueueFigures, RunningRow

BLOCKERS_LISTED_MAX = 10
PAGE_BYTES_MAX = 256 << 10
NEXT_MAX = 1000
"""Maximum number of jobs that one `next` or `delayed` query returns."""
Told = tuple[int, bytes, int, str]
"""A job in a listing: ID, value, attempts, and the reason if it is a dead letter."""


class QueueState(TypedDict):
    """The answer of a queue's `describe`."""

    ready: int
    """Number of jobs awaiting delivery, including those blocked by an older job with their key."""
    delayed: int
    delivered: int
    dead: int
    waiting: int
    """Number of `take` requests that are waiting for a job."""
    delivered_to: list[tuple[int, str, int]]
    """The session ID, client name and job ID of the 1,000 oldest deliveries in progress."""
    size_max: int
    attempts_max: int


class Losses(TypedDict):
    """A job's record of lost workers.

    A worker uses it to decide whether the job may be crashing processes, and must therefore run
    with no other job beside it (`separation.py`).
    """

    count: int
    """The attempts that ended with their worker's session, since the last ordinary failure."""
    is_last: bool
    """Whether the job has no attempt left after those delivered so far."""
    is_ready: bool


NO_LOSSES: Losses = {"count": 0, "is_last": False, "is_ready": False}


class QueueQueries(QueueJobs):
    """The queries that `QueueMachine` inherits."""

    def figures(self, now_ms: int) -> QueueFigures:
        """Return the job counts, and the ages of the oldest ready and running jobs at `now_ms`.

        This does not iterate over the jobs.
        """
        ready = len(self._items) - len(self._dead) - len(self._delivered) - self._delayed
        return {
            "ready": ready,
            "blocked": ready - self._order.ready_count,
            "running": len(self._delivered),
            "delayed": self._delayed,
            "dead": len(self._dead),
            "dead_max": self._dead_setting,
            "dropped": self._dropped + self._dropped_unstored,
            "expired": self._expired,
            "paused": self._is_paused,
            "waiting": len(self._waits),
            "oldest_ready_ms": _age(now_ms, self._order.free_since()),
            "oldest_running_ms": _age(now_ms, self._started.get(next(iter(self._delivered), 0))),
        }

    def held_up_ms(self, now_ms: int) -> int | None:
        """Return the longest wait of a ready job that follows a delayed job with its key."""
        return _age(now_ms, self._order.held_up_since())

    @query
    def status(self, context: QueryContext) -> tuple[QueueFigures, list[BlockerRow]]:
        """Return the result of `figures`, and the jobs that block the most others with their key.

        The candidates are the running jobs, and the first DELIVERED_MAX delayed jobs to fall due.
        """
        tokens = {job: token for token, (_, _, job) in self._delivered.items()}
        delayed = (job for _, job in islice(self._due.walk((0, 0)), DELIVERED_MAX))
        candidates = (self._items[job] for job in chain(tokens, delayed))
        rows: list[BlockerRow] = []
        for item in nlargest(BLOCKERS_LISTED_MAX, candidates, key=self._order.behind):
            if item.newer is not None and (behind := self._order.behind(item)):
                age_ms = _age(context.time, self._started.get(tokens.get(item.id, 0)))
                blocked_ms = max(0, context.time - item.newer.due)
                rows.append((item.id, item.key, behind, item.id in tokens, age_ms, blocked_ms))
        return self.figures(context.time), rows

    @query
    def running(
        self, context: QueryContext, after: int, limit: int
    ) -> tuple[int, list[RunningRow]]:
        """Return the newest running job's token, and a page of those with tokens above `after`."""
        rows: list[RunningRow] = []
        size_bytes = 0
        for token, (session, _, job) in self._delivered.items():
            if token <= after:
                continue
            item, client = self._items[job], context.client_name(session)
            size_bytes += len(item.value) + len(item.key) + len(client) + ITEM_BYTES
            if len(rows) >= limit or (rows and size_bytes > PAGE_BYTES_MAX):
                break
            age_ms, behind = _age(context.time, self._started.get(token)), self._order.behind(item)
            rows.append(
                (token, job, item.value, item.tries, item.key, session, client, age_ms, behind)
            )
        return next(reversed(self._delivered), 0), rows

    @query
    def describe(self, context: QueryContext) -> QueueState:
        """Return the number of jobs in each state, the workers of running jobs, and the limits."""
        delivered = self._delivered.values()
        return {
            "ready": len(self._items) - len(self._dead) - len(delivered) - self._delayed,
            "delayed": self._delayed,
            "delivered": len(delivered),
            "dead": len(self._dead),
            "waiting": len(self._waits),
            "delivered_to": [
                (session, context.client_name(session), item)
                for session, _, item in islice(delivered, 1000)
            ],
            "size_max": self._size,
            "attempts_max": self._attempts,
        }

    @query
    def value(self, context: QueryContext, token: int) -> bytes | None:
        """Return the value of the job that is running under `token`, or None if there is none."""
        found = self._delivered.get(token)
        return None if found is None else self._items[found[2]].value

    @query
    @needs("consume")
    def folkmoot_losses(self, context: QueryContext, job: int) -> Losses:
        """Return how many consecutive attempts at a job ended with the loss of their session."""
        if (item := self._items.get(job)) is None or job in self._dead:
            return NO_LOSSES
        count = item.tries - item.tries_at_return - (not self._is_idle(job))
        is_ready = item.is_free and not self._is_paused
        return {"count": count, "is_last": self._is_spent(item), "is_ready": is_ready}

    @query
    def dead(self, context: QueryContext, after: int, limit: int) -> list[Told]:
        """Return one page of the dead letters with IDs above `after`, in ID order."""
        return self._told((one for one in sorted(self._dead) if one > after), limit)

    @query
    def next(
        self, context: QueryContext, count: Annotated[int, Between(1, NEXT_MAX)]
    ) -> list[Told]:
        """Return up to `count` deliverable jobs in delivery order, limited to one page."""
        return self._told(self._order.ready(), count)

    @query
    def folkmoot_next(
        self,
        context: QueryContext,
        count: Annotated[int, Between(1, NEXT_MAX)],
        skipped: Annotated[int, Between(0, NEXT_MAX)],
    ) -> list[Told]:
        """Return a later page of `next`, which begins after `skipped` jobs."""
        return self._told(islice(self._order.ready(), skipped, None), count)

    @query
    def delayed(
        self, context: QueryContext, due: int, after: int, limit: int
    ) -> tuple[int, list[tuple[int, Told]]]:
        """Return the log time, and a page of delayed jobs as `(due time, job)`, soonest first.

        `due` and `after` are the due time and ID of the last job on the previous page.
        """
        ids = (item for _, item in self._due.walk((due, after + 1)))
        page = self._told(ids, min(limit, NEXT_MAX))
        return context.time, [(self._items[one[0]].due, one) for one in page]

    def _told(self, items: Iterable[int], limit: int) -> list[Told]:
        found: list[Told] = []
        size_bytes = 0
        for one in items:
            item = self._items[one]
            size_bytes += len(item.value)
            if len(found) >= limit or (found and size_bytes > PAGE_BYTES_MAX):
                break
            found.append((one, item.value, item.tries, self._dead.get(one, "")))
        return found


def _age(now_ms: int, since_ms: int | None) -> int | None:
    return None if since_ms is None else max(0, now_ms - since_ms)
