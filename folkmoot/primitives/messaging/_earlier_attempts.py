"""The `attempts` of a queue's requests and running jobs, where an argument has changed it since.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

IN_FORCE_LEVEL = 10
"""From this feature level, a request without `attempts` gets the value in force at its delivery."""


class EarlierAttempts:
    """Keeps each delivery to the limit that its request carried.

    A job's entry outlasts its delivery, because the limit is needed when that has failed. The next
    delivery replaces it.
    """

    def __init__(self) -> None:
        self.of_waiters: dict[tuple[int, int], int | None] = {}
        """None marks a request that carried no limit."""
        self.of_jobs: dict[int, int] = {}

    def keep(self, attempts: int, waiters: Iterable[tuple[int, int]], jobs: Iterable[int]) -> None:
        """Record the limit for those waiters and running jobs that have none yet."""
        self.of_waiters = dict.fromkeys(waiters, attempts) | self.of_waiters
        self.of_jobs = {job: self.of_jobs.get(job, attempts) for job in jobs}

    def clear(self) -> None:
        """Forget the recorded limits, because an operator's replaces them."""
        self.of_waiters = {waiter: None for waiter, one in self.of_waiters.items() if one is None}
        self.of_jobs = {}

    def deliver(self, waiter: tuple[int, int], job: int) -> None:
        """Pass a request's limit on to the job that it receives."""
        self.of_jobs.pop(job, None)
        if (attempts := self.of_waiters.pop(waiter, None)) is not None:
            self.of_jobs[job] = attempts

    def snapshot(self, running: Iterable[int]) -> list[Any] | None:
        """Return the limits of the waiters and the running jobs, or None if there are none."""
        waiters = sorted([*waiter, attempts] for waiter, attempts in self.of_waiters.items())
        jobs = [[job, self.of_jobs[job]] for job in running if job in self.of_jobs]
        return [waiters, jobs] if waiters or jobs else None

    def restore(self, waiters: list[Any], jobs: list[Any]) -> None:
        """Load the result of `snapshot()`."""
        self.of_waiters = {(session, request): attempts for session, request, attempts in waiters}
        self.of_jobs = dict(jobs)
