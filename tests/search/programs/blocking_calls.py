"""Steps of `blocking.py` for waits, and for the direct calls beyond single operations and locks."""

from __future__ import annotations

import asyncio
import threading
import time
from contextlib import suppress
from typing import Any

import folkmoot

STEPS = (
    "awaited_lock",
    "awaited_new_lock",
    "awaited_permit",
    "awaited_job",
    "awaited_locks",
    "permit",
    "read_lock",
    "both_locks",
    "batch",
    "modify",
    "transaction",
    "rejected_transaction",
    "job",
    "rate_permit",
)
HOLD_S = 0.004
"""For how long the rival keeps a waiter waiting."""


class Calls:
    """The steps, as a part of `blocking.Program`. A method `before_<step>` runs without faults."""

    def open_resources(self: Any) -> None:
        self.semaphore = self.cluster.semaphore(self.prefix + "permits", permits=1)
        self.shared = self.cluster.read_write_lock(self.prefix + "shared")
        self.jobs = self.cluster.queue(self.prefix + "jobs", retry_delay=0, attempts=0)
        self.limiter = self.cluster.rate_limiter(self.prefix + "rate", rate=1_000_000)
        self.lists = self.cluster.map(self.prefix + "lists")
        self.done: list[int] = []
        """The jobs whose blocks have ended without an error."""

    def hold_briefly(self: Any, resource: Any, on_grant: Any) -> None:
        """Have the rival hold a resource until shortly after somebody waits for it."""
        is_held = threading.Event()

        async def hold() -> None:
            with suppress(*self.excused()):
                async with resource as grant:
                    on_grant(grant)
                    is_held.set()
                    ends_at = time.monotonic() + 5 * HOLD_S
                    while not (await resource.describe()).waiting and time.monotonic() < ends_at:  # noqa: ASYNC110
                        await asyncio.sleep(0.001)
                    await asyncio.sleep(HOLD_S)

        self.rival.start(hold).add_done_callback(lambda _: is_held.set())
        self.demand(is_held.wait(self.rest_s), f"left over: the rival cannot get {resource!r}")

    def before_awaited_lock(self: Any) -> None:
        self.hold_briefly(self.rival.cluster.lock(self.lock.name), self.holds)

    before_awaited_locks = before_awaited_lock

    def awaited_lock(self: Any) -> None:
        with self.lock.hold(timeout=self.random.choice((None, 15))) as grant:
            self.body(grant)

    def before_awaited_new_lock(self: Any) -> None:
        self.hold_briefly(self.rival.cluster.lock(self.prefix + "third"), id)

    def awaited_new_lock(self: Any) -> None:
        with self.cluster.lock(self.prefix + "third") as grant:
            self.write(fence=grant)

    def before_awaited_permit(self: Any) -> None:
        self.hold_briefly(self.rival.cluster.semaphore(self.semaphore.name, permits=1), id)

    def permit(self: Any) -> None:
        with self.semaphore.hold() as grant:
            self.write(fence=grant)

    awaited_permit = permit

    def read_lock(self: Any) -> None:
        with self.random.choice((self.shared.read, self.shared.write))() as grant:
            self.write(fence=grant)

    def both_locks(self: Any) -> None:
        with self.cluster.locks(self.other_lock.name, self.lock.name) as grants:
            self.body(grants[self.lock.name])

    awaited_locks = both_locks

    def batch(self: Any) -> None:
        keys = [f"{threading.current_thread().name}/{at}" for at in range(2)]
        values = dict.fromkeys(keys, next(self.numbers))
        self.lists.set_many(values)
        found = self.lists.get_many(keys)
        self.demand(found == values, f"read {found} after {values}")

    def modify(self: Any) -> None:
        number, seen = next(self.numbers), []

        def append(numbers: list[int] | None) -> list[int]:
            self.demand(number not in (numbers or ()), f"modification {number} was repeated")
            seen.append(numbers)
            return [*(numbers or ())[-3:], number]

        self.lists.modify("modified", append)
        self.modified.add(number)
        # Only the write of an interrupted call can be applied after this call's first read.
        is_disturbed = len(seen) > 1 and self.plan.faults and seen[-1][-1] not in self.modified
        self.demand(len(seen) == 1 or is_disturbed, f"a function ran for each of {seen}")

    def transaction(self: Any) -> None:
        key = str(next(self.numbers))
        with self.cluster.transaction() as t:
            added = t.do(self.ledger.add, key)
            t.do(self.cluster.map(self.prefix + "copies").set, key, 1)
        self.demand(added.value == 1, f"transaction {key} was applied twice")
        self.acknowledged.append(key)

    def rejected_transaction(self: Any) -> None:
        with suppress(folkmoot.ConditionFailed):
            with self.cluster.transaction() as t:
                t.do(self.ledger.add, "never", 2)
                t.do(self.values.set, "absent", 1, if_version=1)
            self.demand(False, "a condition was ignored")

    def put_job(self: Any, after_s: float) -> Any:
        async def put() -> None:
            await asyncio.sleep(after_s)
            await self.rival.cluster.queue(self.jobs.name).put([next(self.numbers)])

        return self.rival.start(put)

    def before_job(self: Any) -> None:
        self.put_job(0).result(self.rest_s)

    def before_awaited_job(self: Any) -> None:
        self.put_job(2 * HOLD_S)

    def job(self: Any) -> None:
        client = self.cluster.session().cluster.client
        with self.jobs.take() as task:
            session = client.session_id
            self.demand(task.id not in self.done, f"job {task.id} came again")
        if client.session_id == session != 0:  # a lost session can lose the acknowledgement too
            self.done.append(task.id)

    awaited_job = job

    def rate_permit(self: Any) -> None:
        self.demand(self.limiter.acquire(2).count == 2, "other permits were issued")

    async def left_over_of_calls(self: Any) -> list[object]:
        """Return what is still held or awaited, and any job that has failed."""
        cluster = self.rival.cluster
        found = [
            await cluster.semaphore(self.semaphore.name, permits=1).describe(),
            await cluster.read_write_lock(self.shared.name).describe(),
        ]
        queue = cluster.queue(self.jobs.name)
        jobs = await queue.describe()
        if not (jobs.delivered or jobs.waiting):
            for item in await queue.next(10):  # so that the next `awaited_job` has to wait
                await queue.discard(item)
        is_left = jobs.delivered or jobs.waiting or jobs.dead
        return [*(one for one in found if one.holding or one.waiting), *[jobs] * bool(is_left)]
