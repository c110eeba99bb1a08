"""The slot of `Queue.worker()`: a job loop that a pool (`worker_pool.py`) supervises."""

from __future__ import annotations

import math
from typing import Any

import anyio

from folkmoot.core.errors import TaskLost
from folkmoot.core.session.claim_states import Input
from folkmoot.primitives.grants.guard import ORDERLY
from folkmoot.primitives.grants.guarded_grant import claim_of
from folkmoot.primitives.messaging.job_loop import JobLoop
from folkmoot.primitives.messaging.task import Task, is_wrong_function
from folkmoot.primitives.messaging.worker_pool import Function, Pool, Slot


class QueueSlot(Slot[Task[Any]], JobLoop[Any]):
    """Takes and runs one job at a time."""

    _overlap = "It was given away and may overlap its next attempt"

    def __init__(self, pool: Pool, function: Function) -> None:
        Slot.__init__(self, pool, function)
        JobLoop.__init__(self, pool.proxy, pool.retry)
        if pool.limits.ttl_s < math.inf:  # the pool ends or abandons each job
            self.seat.patience_s = math.inf

    async def run(self) -> None:
        """Run jobs until the pool closes or abandons this slot."""
        await JobLoop.run(self)

    async def take(self) -> Task[Any] | None:
        """Wait for a job, and put back one that arrives as the pool stops or pauses."""
        while self.continues():
            with self.waiting():
                if self._pool.is_paused:
                    await self.rest()
                    await anyio.sleep_forever()
                task = await self.seat.next_job()
                if self.takes_jobs():
                    return task
                claim_of(task).apply(Input.GIVE_UP)
        return None

    async def recover(self, task: Task[Any] | None, error: Exception) -> None:
        """Log a job's error, or back off after an error of the wait."""
        if is_wrong_function(error):
            raise error
        if task is None:
            await self.back_off(error)
            return
        failure: BaseException | None = error
        if isinstance(error, TaskLost) and task.is_over_by(error):
            failure = error.__cause__
            if error.cause not in ORDERLY:
                self.client.warn(f"{self._name(task)} was not acknowledged: {error}")
        if failure is not None and not (failure is not error and isinstance(failure, TaskLost)):
            self.client.log_error(self._name(task), failure)

    def _abandon(self, task: Task[Any]) -> None:
        super()._abandon(task)
        self.seat.leave()

    def _name(self, task: Task[Any]) -> str:
        return f"job {task.id} of {self.queue!r} (attempt {task.attempt})"
