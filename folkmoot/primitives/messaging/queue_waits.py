"""The operations with which a client waits for one job's result, or for the end of all jobs.

Pure: no I/O, no clock, no randomness. `job_results.py` is the client side.

They follow the protocol of `base/waiting_machine.py`, and need only the `read` permission.
"""

from __future__ import annotations

from folkmoot.core.state.contract.signature import Request
from folkmoot.core.state.machine import (
    Context,
    QueryContext,
    command,
    frees,
    needs,
    needs_level,
    query,
)
from folkmoot.primitives.messaging._kept_results import ALL_JOBS, RESULTS_LEVEL, Outcome
from folkmoot.primitives.messaging.queue_queries import QueueQueries


class QueueWaits(QueueQueries):
    """The waiting commands that `QueueMachine` inherits.

    Like `take`, they are allowed on a full disk, where the number of waiters bounds their cost.
    """

    @query
    def folkmoot_outcome(self, context: QueryContext, job: int) -> Outcome | None:
        """Return how a job ended, or None if its result is still to come."""
        return self._job_outcome(job)

    @command
    @frees
    @needs("read")
    @needs_level(RESULTS_LEVEL)
    def folkmoot_wait_for_job(
        self, context: Context, request: Request, job: int
    ) -> tuple[Outcome, int] | None:
        """Answer with a job's outcome, now or when it ends. A large result is left out."""
        if (outcome := self._job_outcome(job)) is not None:
            return self._inlined(context.session, outcome), context.index
        self._add_job_wait(context, request, job)
        return None

    @command
    @frees
    @needs("read")
    @needs_level(RESULTS_LEVEL)
    def folkmoot_join(self, context: Context, request: Request) -> tuple[None, int] | None:
        """Answer once no job is ready, delayed or running."""
        if self._is_drained:
            return None, context.index
        self._add_job_wait(context, request, ALL_JOBS)
        return None

    @command
    @frees
    @needs("read")
    @needs_level(RESULTS_LEVEL)
    def folkmoot_stop_waiting(self, context: Context, request: int) -> bool:
        """Withdraw a request of the two commands above. Return whether it was still waiting."""
        if (context.session, request) not in self._job_waits.all:
            return False
        context.accept()
        self._job_waits.remove(context.session, request)
        return True

    def _add_job_wait(self, context: Context, request: int, job: int) -> None:
        self._job_waits.check_new(context.session, request)
        self._job_waits.check_room()
        context.accept()
        self._job_waits.add(context.session, request, job)
