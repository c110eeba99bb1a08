"""The slot of `Schedule.worker()`: the steps of `Schedule.run()`, which a pool supervises."""

# ruff: noqa: SLF001 - the slot is a part of `Schedule`

from __future__ import annotations

from typing import Any

import anyio

from folkmoot.core.client.deadline import LEAVE_S
from folkmoot.core.errors import FolkmootError
from folkmoot.primitives.grants.guarded_grant import Grant
from folkmoot.primitives.messaging.task import is_wrong_function
from folkmoot.primitives.messaging.worker_pool import Function, Pool, Slot


class ScheduleSlot(Slot[Any]):
    """Waits for each occurrence, and runs those that this process wins.

    An occurrence whose start is recorded can run nowhere else. A stop therefore does not interrupt
    that command, and the job then runs in the grace period.
    """

    _overlap = "It was abandoned and may overlap the next occurrence"

    def __init__(self, pool: Pool, function: Function, *, catch_up: bool, overlap: bool) -> None:
        super().__init__(pool, function)
        self._schedule = pool.proxy
        self._catches_up, self._waits = catch_up, overlap
        self._is_recording = False

    async def run(self) -> None:
        """Run occurrences until the pool closes or abandons this slot."""
        schedule, retry, overlap = self._schedule, self._pool.retry, self._waits
        due = None
        while self.continues():
            firing = None
            try:
                with self.waiting():
                    if self._pool.is_paused:
                        await anyio.sleep_forever()
                    if due is None:
                        due = await schedule._first_due(retry, catch_up=self._catches_up)
                    due, firing = await schedule._contend(due, self._fire, retry, overlap=overlap)
            except FolkmootError as error:
                await self.back_off(error)
            if firing is not None:
                await schedule._work(
                    self.perform, firing, overlap=overlap, is_fatal=is_wrong_function
                )
                due = schedule._due_after(due, overlap=overlap)

    @property
    def is_busy(self) -> bool:
        """Whether a job runs, or its start is being recorded."""
        return self._is_recording or super().is_busy

    @property
    def deadline(self) -> float:
        """Also limits the wait for the record, because the cluster may be unreachable."""
        return self._pool.grace_ends_at + LEAVE_S if self._is_recording else super().deadline

    def run_out(self, now: float) -> None:
        """Stop waiting for the record, or else stop or abandon the job."""
        if self._is_recording:
            self._is_recording = False
            self.stop_waiting()
        else:
            super().run_out(now)

    async def _fire(self, due: float, *, waits: bool) -> Grant:
        claim = await self._schedule._request(due, waits=waits)
        if not self.takes_jobs():  # leave the occurrence to another process
            claim.release_nowait()
            await anyio.sleep_forever()
        self._is_recording = True
        try:
            firing: Grant = await self._schedule._begin(claim, due)
        finally:
            self._is_recording = False
            if not self.takes_jobs():  # the stop was put off, and must end any further wait
                self.stop_waiting()
        return firing

    def _name(self, firing: Any) -> str:
        return str(self._schedule._job_title(firing.due))
