"""What a client does with each primitive, again and again, through the public proxies.

Keys are few, so that clients meet. Values are unique, so that a read shows which write it saw.
"""

from __future__ import annotations

import itertools
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from random import Random
from typing import Any

import anyio
import attrs

import folkmoot
from tests.testbeds.cells.notes import Notes

WAIT_S = 3.0
PERMITS = 3
KEYS = "abc"
LEASE_TTL_S, ABANDONED_TTL_S = 2.0, 0.8


class User:
    """One client process, as the workloads see it."""

    def __init__(
        self, cluster: folkmoot.Cluster, name: str, notes: Notes, random: Random, *, leases: bool
    ) -> None:
        self.cluster, self.notes, self.random = cluster, notes, random
        self._values = (f"{name}.{number}" for number in itertools.count())
        self._leases = leases

    def value(self) -> str:
        return next(self._values)

    def key(self) -> str:
        return self.random.choice(KEYS)

    def consistency(self) -> Any:
        return "lease" if self._leases and self.random.random() < 0.5 else "linearizable"

    async def one_of(self, *calls: Callable[[], Awaitable[object]]) -> None:
        await self.random.choice(calls)()

    async def rely_on(self, name: str, grant: folkmoot.Grant) -> None:
        """Never release a grant, and note it as a body that lasts for as long as it is `held`."""
        began = now = seen_at = time.monotonic()
        if not grant.held:
            return
        while grant.held:
            seen_at = now
            await anyio.sleep(0.01)
            now = time.monotonic()
        fields = {"token": grant.token, "permits": PERMITS, "lost": True}
        self.notes.add("body", of=name, began=began, at=seen_at, **fields)

    async def work(self, name: str, grant: folkmoot.Grant, permits: int = PERMITS) -> None:
        """Run a guarded body that uses `permits` of the resource's PERMITS, and note its times.

        It ends with a write. So a client that is cut off stays inside until it is cancelled.
        """
        began = time.monotonic()
        try:
            await anyio.sleep(self.random.uniform(0, 0.3))
            await self.cluster.value(f"fenced by {name}").set(self.value(), fence=grant)
        finally:
            self.notes.add(
                "body",
                of=name,
                began=began,
                token=grant.token,
                permits=permits,
                lost=not grant.held,
            )


async def use_barrier(user: User, barrier: folkmoot.Barrier) -> None:
    await barrier.wait(timeout=WAIT_S)


async def use_counter(user: User, counter: folkmoot.Counter) -> None:
    seen = await counter.get(consistency=user.consistency())
    step = user.random.randrange(1, 1_000_000)
    await user.one_of(lambda: counter.add(step), lambda: counter.compare_and_set(seen, seen + step))


async def use_counter_map(user: User, counters: folkmoot.CounterMap) -> None:
    key, step = user.key(), user.random.randrange(1, 1_000_000)
    await user.one_of(lambda: counters.add(key, step), lambda: counters.get(key))


async def use_double_barrier(user: User, barrier: folkmoot.DoubleBarrier) -> None:
    with anyio.fail_after(WAIT_S):
        async with barrier:
            pass


async def use_election(user: User, election: folkmoot.Election[str]) -> None:
    await election.leader()
    async with election.lead(value=user.value(), timeout=WAIT_S) as term:
        await user.work(election.name, term)


async def use_group(user: User, group: folkmoot.Group[str]) -> None:
    async with group.join(user.value(), name=user.value()):
        await group.members()


async def use_id_generator(user: User, ids: folkmoot.IdGenerator) -> None:
    user.notes.add("once", of=ids.name, value=await ids.next())


async def use_latch(user: User, latch: folkmoot.Latch) -> None:
    if not await latch.count_down(key=user.value()):
        await latch.reset(5)
    await latch.count()


async def use_lease(user: User, lock: folkmoot.Lock) -> None:
    """Take a lock for a lease, and find both again by its ID. Some leases are left to expire."""
    cluster, is_abandoned = user.cluster, user.random.random() < 0.15
    lease = await cluster.lease(ABANDONED_TTL_S if is_abandoned else LEASE_TTL_S)
    if is_abandoned:
        await user.rely_on(lock.name, await lock.acquire(lease=lease, timeout=WAIT_S))
        return
    async with await cluster.find_lease(lease.id) as found:
        first = await lock.acquire(lease=lease, timeout=WAIT_S)
        async with lock.hold(lease=found, timeout=WAIT_S) as grant:
            assert grant.token == first.token, f"{grant} does not continue {first}"
            await user.work(lock.name, grant)


async def use_list(user: User, items: folkmoot.List[str]) -> None:
    if await items.append(user.value()) > 8:
        await items.pop(0)
    await items.all()


async def use_lock(user: User, lock: folkmoot.Lock) -> None:
    async with lock.hold(timeout=WAIT_S) as grant:
        await user.work(lock.name, grant)


async def use_map(user: User, entries: folkmoot.Map[str]) -> None:
    key, value = user.key(), user.value()
    seen = await entries.get(key, "", consistency=user.consistency())
    await user.one_of(
        lambda: entries.set(key, value),
        lambda: entries.create(key, value),
        lambda: entries.get_and_set(key, value),
        lambda: entries.replace(key, value, if_value=seen),
        lambda: entries.get_or_compute(key, lambda: value, timeout=WAIT_S),
        lambda: entries.delete(key),
    )


async def use_multi_map(user: User, entries: folkmoot.MultiMap[str]) -> None:
    key = user.key()
    seen = await entries.get(key)
    await (entries.remove(key, seen[0]) if len(seen) > 2 else entries.put(key, user.value()))


async def use_queue(user: User, queue: folkmoot.Queue[str]) -> None:
    job = user.value()
    await queue.put(job)
    user.notes.add("put", value=job)
    await do_job(user, queue)


async def do_job(user: User, queue: folkmoot.Queue[str]) -> None:
    async with queue.take(timeout=WAIT_S) as task:
        await anyio.sleep(user.random.uniform(0, 0.1))
        user.notes.add("worked", value=task.value)
        if user.random.random() < 0.5:
            # Unlike the end of the body, a transaction says whether the job was acknowledged.
            async with user.cluster.transaction() as transaction:
                transaction.do(task.release)
            user.notes.add("once", of=queue.name, value=task.value)


async def drain(user: User, queue: folkmoot.Queue[str]) -> None:
    while (left := await queue.describe()).ready or left.delayed or left.delivered:
        with suppress(folkmoot.TaskTimeout):
            await do_job(user, queue)


async def use_rate_limiter(user: User, limiter: folkmoot.RateLimiter) -> None:
    await limiter.acquire(timeout=WAIT_S)
    quota = limiter.cluster.rate_limiter("quota", rate=user.random.choice([4, 8]), window=1)
    with suppress(folkmoot.RateLimited):
        await quota.refund(await quota.acquire_nowait(2), user.random.randrange(2))


async def use_read_write_lock(user: User, lock: folkmoot.ReadWriteLock) -> None:
    hold, permits = user.random.choice([(lock.read, 1), (lock.write, PERMITS)])
    async with hold(timeout=WAIT_S) as grant:
        await user.work(lock.name, grant, permits)


async def use_registry(user: User, registry: folkmoot.Registry) -> None:
    async with registry.register("service", user.value()):
        await registry.instances("service")


class _Fired(Exception):
    """Ends `Schedule.run` after one firing."""


async def use_schedule(user: User, schedule: folkmoot.Schedule) -> None:
    async def job(firing: folkmoot.Firing) -> None:
        user.notes.add("once", of=schedule.name, value=firing.due)
        await user.work(schedule.name, firing)
        raise _Fired

    with suppress(_Fired), anyio.fail_after(3 * WAIT_S):
        await schedule.run(job, ends_on_error=True)


async def use_semaphore(user: User, semaphore: folkmoot.Semaphore) -> None:
    permits = user.random.randint(1, PERMITS)
    async with semaphore.hold(permits, timeout=WAIT_S) as grant:
        await user.work(semaphore.name, grant, permits)


async def use_set(user: User, elements: folkmoot.Set) -> None:
    seen = await elements.elements()
    await (elements.discard(seen[0]) if len(seen) > 4 else elements.add(user.value()))


async def use_sorted_map(user: User, entries: folkmoot.SortedMap[str]) -> None:
    await entries.set(user.key(), user.value())
    await user.one_of(entries.pop_first, entries.last, lambda: entries.floor(user.key()))


async def use_topic(user: User, topic: folkmoot.Topic[str]) -> None:
    message = user.value()
    user.notes.add("published", value=message, revision=await topic.publish(message))


async def use_transaction(user: User, accounts: folkmoot.CounterMap) -> None:
    payer, payee = user.random.sample(KEYS, 2)
    amount = user.random.randrange(1, 1_000_000)
    async with user.cluster.transaction() as transaction:
        transaction.do(accounts.add, payer, -amount)
        transaction.do(accounts.add, payee, amount)
    user.notes.add("balances", values=await accounts.values())


async def use_tree(user: User, tree: folkmoot.Tree[str]) -> None:
    parent = f"/{user.key()}"
    path = f"{parent}/{user.key()}"
    await user.one_of(
        lambda: tree.create(path, user.value(), parents=True),
        lambda: tree.set(path, user.value()),
        lambda: tree.delete(parent, recursive=True),
        tree.items,
    )


async def use_value(user: User, value: folkmoot.Value[str]) -> None:
    seen = await value.get(consistency=user.consistency())
    new = user.value()
    await user.one_of(lambda: value.set(new), lambda: value.replace(new, if_value=seen or ""))


async def use_probe(user: User, probe: folkmoot.Counter) -> None:
    """Write in every cell, at a steady pace: this shows when each client is served."""
    began = time.monotonic()
    value = await probe.add(1)
    user.notes.add("probe", began=began, value=value, session=user.cluster.client.session_id)


@attrs.frozen
class Workload:
    step: Callable[[User, Any], Awaitable[None]]
    final_read: str = "describe"
    """The proxy's method that shows most of its state."""
    options: dict[str, object] = attrs.Factory(dict)
    primitive: str = ""
    """Empty: the workload's name."""


WORKLOADS = {
    "barrier": Workload(use_barrier, options={"parties": 2}),
    "counter": Workload(use_counter, "get"),
    "counter_map": Workload(use_counter_map, "items"),
    "double_barrier": Workload(use_double_barrier, options={"parties": 2}),
    "election": Workload(use_election, "leader"),
    "group": Workload(use_group, "members"),
    "id_generator": Workload(use_id_generator),
    "latch": Workload(use_latch, "count", {"count": 5}),
    "lease": Workload(use_lease, primitive="lock"),
    "list": Workload(use_list, "all"),
    "lock": Workload(use_lock),
    "map": Workload(use_map, "items"),
    "multi_map": Workload(use_multi_map, "items"),
    "queue": Workload(use_queue, "size", {"attempts": 0, "retry_delay": 0.1}),
    "rate_limiter": Workload(use_rate_limiter, options={"rate": 4}),
    "read_write_lock": Workload(use_read_write_lock),
    "registry": Workload(use_registry, "services"),
    "schedule": Workload(use_schedule, options={"every": 0.2}),
    "semaphore": Workload(use_semaphore, options={"permits": PERMITS}),
    "set": Workload(use_set, "elements"),
    "sorted_map": Workload(use_sorted_map, "items"),
    "topic": Workload(use_topic, options={"count": 100_000}),
    "transaction": Workload(use_transaction, "items", primitive="counter_map"),
    "tree": Workload(use_tree, "items"),
    "value": Workload(use_value, "get"),
    "probe": Workload(use_probe, "get", primitive="counter"),
}
PRIMITIVES = [name for name in WORKLOADS if name != "probe"]


def workloads_of(primitive: str) -> list[str]:
    return list(WORKLOADS) if primitive == "all" else [primitive, "probe"]


def proxy_of(cluster: folkmoot.Cluster, name: str) -> Any:
    workload = WORKLOADS[name]
    return getattr(cluster, workload.primitive or name)(name, **workload.options)
