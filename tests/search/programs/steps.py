"""What the tasks do: one function for each way to use the proxies, with what it must then see.

A step ends by itself. A companion runs beside the steps until the round is at rest. An audit runs
once, at the end. `tidy` removes after each round what a session is meant to own.
"""

from __future__ import annotations

import asyncio
import itertools
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any
from unittest.mock import patch

import anyio
import attrs

import folkmoot
from folkmoot.primitives.data.list import Inserted
from folkmoot.runtime.cancellation.shelter import CLEANUP_TIMEOUT_S
from tests.search.programs.forms import nested_forms
from tests.search.programs.long_leases import long_lease, revoke_long_leases
from tests.search.programs.plan import CANCELLATIONS, ENDS, OUTAGES
from tests.search.programs.world import LOSSES, WHOLE, Turn

CATCH_UP_S = 15.0
BACKLOG_MAX = 2000
"""More changes than any program leaves unread."""
Function = Callable[[Turn], Awaitable[None]]


class Failed(Exception):
    """The user's own code fails."""


# locks and the like


async def guarded(turn: Turn, name: str, grant: folkmoot.Grant, part: float = WHOLE) -> None:
    """Run a body under a grant that was entered."""
    with turn.world.holding(turn.user, name, grant, part):
        await turn.work()
        if turn.chance(0.2):
            await turn.proxy("value").set(grant.token, fence=grant)
        if turn.chance(0.1):
            raise Failed


async def lock(turn: Turn) -> None:
    proxy = turn.proxy("lock", turn.random.choice("ab"))
    if turn.chance(0.2):
        async with proxy as grant:
            await guarded(turn, proxy.name, grant)
        return
    async with proxy.hold(timeout=turn.timeout(), ttl=turn.ttl()) as grant:
        if ttl := turn.ttl():
            await proxy.extend(grant, ttl)
        await guarded(turn, proxy.name, grant)


async def lock_without_a_body(turn: Turn) -> None:
    proxy = turn.proxy("lock", turn.random.choice("ab"))
    grant = await proxy.acquire(timeout=turn.timeout(), ttl=turn.ttl())
    try:
        await turn.work()
    finally:
        await grant.release()


async def hung_block(turn: Turn) -> None:
    """Ignore the end of a TTL for longer than the time for cleanup."""
    proxy = turn.proxy("lock", f"hung {turn.world.number()}")
    turn.excused += LOSSES
    # Each hang takes many seconds, and a hand-over would give up on it.
    if turn.chance(0.9) or turn.plan.has("hand over"):
        return
    async with proxy.hold(timeout=turn.timeout(), ttl=0.002 + turn.moment()) as grant:
        with anyio.CancelScope(shield=True):
            await asyncio.sleep(CLEANUP_TIMEOUT_S + 1)
            holder = (await turn.world.operator.cluster.lock(proxy.name).describe()).holder
            is_freed = holder is None or turn.plan.has(OUTAGES)
            turn.demand(is_freed and not grant.held, f"a hung block has kept {proxy.name}")


async def lock_given_back_in_a_transaction(turn: Turn) -> None:
    proxy = turn.proxy("lock", turn.random.choice("ab"))
    async with proxy.hold(timeout=turn.timeout()) as grant:
        await guarded(turn, proxy.name, grant)
        turn.excused += [folkmoot.ConditionFailed, folkmoot.LockLost]
        async with turn.cluster.transaction(timeout=turn.timeout()) as transaction:
            transaction.do(grant.release)
            condition = turn.random.choice(({"if_version": 0}, {}))
            transaction.do(turn.proxy("map").set, "a", 1, **condition)


async def nested_locks(turn: Turn) -> None:
    turn.excused.append(folkmoot.Deadlock)
    outer, inner = (turn.proxy("lock", one) for one in turn.random.sample("ab", 2))
    async with outer.hold(timeout=turn.timeout(), ttl=turn.ttl()) as first:
        with turn.world.holding(turn.user, outer.name, first, WHOLE):
            async with inner.hold(timeout=turn.timeout()) as second:
                await guarded(turn, inner.name, second)


async def several_locks(turn: Turn) -> None:
    a, b = (turn.proxy("lock", one).name for one in turn.random.sample("ab", 2))
    async with turn.cluster.locks(a, b, timeout=turn.timeout(), ttl=turn.ttl()) as grants:
        with turn.world.holding(turn.user, a, grants[a], WHOLE):
            await guarded(turn, b, grants[b])


async def semaphore(turn: Turn) -> None:
    proxy, permits = turn.proxy("semaphore"), turn.random.randint(1, WHOLE)
    if turn.chance(0.2):
        turn.excused.append(folkmoot.WouldBlock)
        grant = await proxy.drain()
    else:
        grant = await proxy.acquire(permits, timeout=turn.timeout(), ttl=turn.ttl())
    async with grant:
        with turn.world.holding(turn.user, proxy.name, grant, grant.part) as me:
            if turn.chance(0.3):
                me.part = 1
                await proxy.keep(grant, 1)
            await turn.work()


async def read_write_lock(turn: Turn) -> None:
    proxy = turn.proxy("read_write_lock")
    hold, part = turn.random.choice([(proxy.read, 0), (proxy.write, WHOLE)])
    async with hold(timeout=turn.timeout(), ttl=turn.ttl()) as grant:
        with turn.world.holding(turn.user, proxy.name, grant, part or 0.1) as me:
            if part and turn.chance(0.3):
                me.part = 0.1
                await proxy.downgrade(grant)
            await turn.work()


async def election(turn: Turn) -> None:
    proxy = turn.proxy("election")
    turn.excused += LOSSES

    async def lead(term: folkmoot.Term[int]) -> None:
        with turn.world.holding(turn.user, proxy.name, term, WHOLE):
            if turn.chance(0.3):
                await term.proclaim(1)
            if turn.chance(0.3) and (waiting := await proxy.candidates()):
                await proxy.transfer_to(turn.random.choice(waiting))
            await turn.work()

    if turn.chance(0.3):
        await proxy.run(lead)
        return
    async with proxy.lead(priority=turn.random.randrange(2), timeout=turn.timeout()) as term:
        await lead(term)


async def first_of_several(turn: Turn) -> None:
    kinds = [("lock", "a"), ("lock", "b"), ("semaphore", ""), ("election", ""), ("queue", "")]
    proxies = [turn.proxy(*one) for one in turn.random.sample(kinds, turn.random.randint(2, 3))]
    turn.excused += LOSSES if "election" in turn.plan.steps else ()
    position, grant = await turn.cluster.wait_any(*proxies, timeout=turn.timeout())
    async with grant:
        if isinstance(grant, folkmoot.Task):
            await do_job(turn, grant)
        else:
            part = 1 if isinstance(proxies[position], folkmoot.Semaphore) else WHOLE
            await guarded(turn, proxies[position].name, grant, part)


async def schedule(turn: Turn) -> None:
    proxy = turn.proxy("schedule")

    async def job(firing: folkmoot.Firing) -> None:
        if not turn.plan.has("delete"):
            turn.world.noted["once"].append(f"the firing at {firing.due}")
        await guarded(turn, proxy.name, firing)

    vars(job)["_folkmoot_adapts"] = schedule  # all tasks of a client run it as one job
    with anyio.move_on_after(0.05 + turn.moment()):
        await proxy.run(job, catch_up=turn.chance(), overlap=turn.chance(), ends_on_error=True)


# queues


async def do_job(turn: Turn, task: folkmoot.Task[Any]) -> None:
    job = task.value[0]
    await guarded(turn, f"job {job}", task)
    turn.world.noted["done"].append(job)


async def queue(turn: Turn) -> None:
    proxy, job = turn.proxy("queue"), turn.world.number()
    if turn.chance(0.7):
        padding = bytes(turn.random.choice((0, 0, 3000)))  # a large one is asked for separately
        await proxy.put([job, padding], key=turn.random.choice(("", "", "k")))
        turn.world.noted["put"].append(job)
    way, timeout = turn.random.randrange(5), turn.timeout(may_wait_for_ever=False)
    if way == 0:
        turn.world.noted["done"].append((await proxy.get(timeout=timeout))[0])
    elif way == 1:
        _, value = await turn.cluster.wait_any(proxy.get, timeout=timeout)
        turn.world.noted["done"].append(value[0])
    elif way == 2:
        task = await proxy.obtain(timeout=timeout)
        await turn.random.choice((task.fail, task.put_back))()
    elif way == 3:
        with anyio.move_on_after(turn.moment()):
            await proxy.run(partial(do_job, turn), ends_on_error=True)
    else:
        async with proxy.take(timeout=timeout) as task:
            await do_job(turn, task)


async def audit_queue(turn: Turn) -> None:
    proxy, noted = turn.proxy("queue"), turn.world.noted
    with anyio.fail_after(600):
        while await proxy.size():
            noted["done"].append((await proxy.get())[0])
    lost = set(noted["put"]) - set(noted["done"])
    turn.demand(not lost or turn.plan.has("delete"), f"jobs were lost: {lost}")
    if not turn.plan.has(OUTAGES, ENDS, CANCELLATIONS):
        noted["once"] += [f"job {job}" for job in noted["done"]]


# leases


async def new_lease(turn: Turn, *ttls: float) -> folkmoot.Lease:
    """Create a lease that owns a key. `await_leases` demands that both disappear."""
    if turn.plan.low_limits or turn.plan.refused_part:  # renewals may be refused
        turn.excused += LOSSES
    lease = await turn.cluster.lease(turn.random.choice(ttls))
    await turn.cluster.map("keys of leases").set(str(lease.number), 1, lease=lease)
    return lease


def acquisition(turn: Turn, way: int) -> tuple[str, Callable[..., Any], float]:
    """Return a resource's name, a call that a lease can repeat, and the part that it takes."""
    kind, suffix, method, options, part = (
        ("lock", "a", "acquire", {}, WHOLE),
        ("lock", "b", "acquire", {}, WHOLE),
        ("election", "", "acquire", {}, WHOLE),
        ("read_write_lock", "", "acquire_write", {}, WHOLE),
        ("read_write_lock", "", "acquire_read", {"request_key": "k"}, 0.1),
        ("semaphore", "", "acquire", {"request_key": "k"}, 1),
    )[way]
    turn.excused += LOSSES if "election" in turn.plan.steps else ()
    proxy = turn.proxy(kind, suffix)
    return proxy.name, partial(getattr(proxy, method), **options), part


async def renewed_lease(turn: Turn) -> None:
    """Acquire for a lease that is kept alive, sometimes beside an impatient call for the same."""
    name, acquire, part = acquisition(turn, turn.random.randrange(6))

    async def impatient() -> None:
        with suppress(folkmoot.FolkmootError), anyio.move_on_after(turn.moment()):
            await acquire(lease=lease, timeout=turn.random.choice((None, 0, turn.moment())))

    lease = await new_lease(turn, 0.5, 1, 3)
    async with lease:
        other = asyncio.create_task(impatient() if turn.chance() else asyncio.sleep(0))
        try:
            async with await acquire(lease=lease, timeout=turn.timeout()) as grant:
                await guarded(turn, name, grant, part)
        finally:
            other.cancel()


async def lease_passed_on(turn: Turn) -> None:
    """Continue with a grant that another task acquired; or acquire one, and pass it on or not."""
    turn.excused += LOSSES
    world, passed = turn.world, turn.world.noted["leases"]
    if passed and turn.chance(0.8):
        lease_id, way, token = passed.pop()
        name, acquire, part = acquisition(turn, way)
        lease = await turn.cluster.find_lease(lease_id)
        async with lease, await acquire(lease=lease, timeout=turn.timeout()) as grant:
            may_be_new = turn.plan.has("delete", "evict") or name == "election"
            turn.demand(grant.token == token or may_be_new, f"{grant} continues token {token}")
            await guarded(turn, name, grant, part)
        return
    way, lease = turn.random.randrange(6), await new_lease(turn, 0.1, 0.3, 1)
    name, acquire, part = acquisition(turn, way)
    grant = await acquire(lease=lease, timeout=turn.timeout(), keep_place=turn.chance())
    if turn.chance(0.7):
        passed.append((lease.id, way, grant.token))
        return
    while grant.held and not turn.plan.has("delete", "evict"):  # until its deadline
        inside = [one for one in world.holders[name] if one.is_inside]
        turn.demand(part + sum(one.part for one in inside) <= WHOLE, f"{grant} beside {inside}")
        await asyncio.sleep(0.005)


async def job_of_a_lease(turn: Turn) -> None:
    proxy, job = turn.proxy("queue"), turn.world.number()
    await proxy.put([job, b""])
    turn.world.noted["put"].append(job)
    async with await new_lease(turn, 0.5, 1) as lease:
        timeout = turn.timeout(may_wait_for_ever=False)
        first = await proxy.obtain(lease=lease, request_key="k", timeout=timeout)
        turn.due = None
        if turn.chance(0.8):  # otherwise the end of the lease returns the job
            async with proxy.take(lease=lease, request_key="k", timeout=1) as task:
                is_same = task.token == first.token or turn.plan.has("delete")
                turn.demand(is_same, f"{task} repeats {first}")
                await do_job(turn, task)


async def await_leases(turn: Turn) -> None:
    await revoke_long_leases(turn.cluster)
    with anyio.move_on_after(CATCH_UP_S):
        while await turn.cluster.leases() or await turn.cluster.map("keys of leases").size():  # noqa: ASYNC110
            await asyncio.sleep(0.2)
        return
    turn.demand(False, f"leases or their keys are left: {await turn.cluster.leases()}")


# waiting for others


async def barrier(turn: Turn) -> None:
    position = await turn.proxy("barrier").wait(timeout=turn.timeout(may_wait_for_ever=False))
    turn.world.counts[f"passed as {position}"] += 1


async def audit_barrier(turn: Turn) -> None:
    first, second = (turn.world.counts[f"passed as {position}"] for position in (0, 1))
    is_excused = turn.plan.has(CANCELLATIONS, OUTAGES, ENDS)
    turn.demand(first == second or is_excused, f"{first} passed as first, {second} as second")


async def double_barrier(turn: Turn) -> None:
    proxy, counts = turn.proxy("double_barrier"), turn.world.counts
    with anyio.move_on_after(0.05 + turn.moment()):
        async with proxy:
            counts["inside"] += 1
            try:
                is_excused = turn.plan.has(OUTAGES, ENDS, "delete")
                turn.demand(
                    counts["inside"] <= 2 or is_excused, "three are inside a double barrier"
                )
                await turn.work()
            finally:
                counts["inside"] -= 1


async def latch(turn: Turn) -> None:
    proxy, counts = turn.proxy("latch", str(turn.world.round), count=3), turn.world.counts
    if turn.chance():
        counts[proxy.name] += 1
        await proxy.count_down()
    await proxy.wait(timeout=turn.timeout(may_wait_for_ever=False))
    turn.demand(counts[proxy.name] >= 3, "a latch has opened early")


async def counter(turn: Turn) -> None:
    proxy = turn.proxy("counter")
    wanted = await proxy.add() + turn.random.randrange(3)
    found = await proxy.wait_for(at_least=wanted, timeout=turn.timeout(may_wait_for_ever=False))
    turn.demand(found.value >= wanted, f"waiting for {wanted} has given {found}")


async def rate_limiter(turn: Turn) -> None:
    timeout, turn.due = turn.timeout(), None  # it says at once that the time will not do
    await turn.proxy("rate_limiter").acquire(timeout=timeout)
    turn.world.noted["passed at"].append(turn.world.simulation.time)


async def audit_rate_limiter(turn: Turn) -> None:
    """100 a second, and two at once. Answers that were held up arrive together."""
    times = turn.world.noted["passed at"]
    is_hasty = any(last - first < 0.02 for first, last in zip(times, times[9:], strict=False))
    turn.demand(not is_hasty or turn.plan.has(OUTAGES, "delete"), "ten have passed at once")
    # Whatever the program has left behind, a crowd that keeps giving up gets the rate and no more.
    limiter, simulation = turn.proxy("rate_limiter"), turn.world.simulation
    await limiter.acquire()
    start, passed = simulation.time, []

    async def impatient(delay: float) -> None:
        await asyncio.sleep(delay)
        with suppress(TimeoutError):
            async with asyncio.timeout(0.06):
                await limiter.acquire()
            passed.append(simulation.time - start)

    # A server that low bounds limit to one command per commit cannot serve 200 callers a second.
    with patch("folkmoot.core.replica.outstanding_commands.IN_FLIGHT_COMMANDS", 100):
        await asyncio.gather(*(impatient(number / 200) for number in range(100)))
    turn.demand(len(passed) >= 45, f"only {len(passed)} of 50 permits were used")
    turn.demand(len(passed) <= 3 + 100 * passed[-1], f"{len(passed)} have passed at once")


async def id_generator(turn: Turn) -> None:
    found = await turn.proxy("id_generator").next(timeout=turn.timeout())
    if not turn.plan.has("delete"):
        turn.world.noted["once"].append(f"the id {found}")


# data, and those who follow it


async def write_map(turn: Turn) -> None:
    proxy, key, value = turn.proxy("map"), turn.random.choice("abc"), turn.world.number()
    turn.excused.append(folkmoot.ConditionFailed)  # another session owns the key
    calls = [
        partial(proxy.set, key, value, ttl=turn.ttl()),
        partial(proxy.set, "c", value, owned=True),
        partial(proxy.set_many, dict.fromkeys("ab", value)),
        partial(proxy.delete, key),
        proxy.clear,
    ]
    for call in turn.random.choices(calls, (3, 1, 1, 2, 0.5), k=3):
        await call(timeout=turn.timeout())


def map_with_history(turn: Turn) -> Any:
    return turn.proxy("map", " with history", history=100_000)


async def write_history(turn: Turn) -> None:
    proxy = map_with_history(turn)
    for _ in range(3):
        keys = turn.random.sample("abc", turn.random.randint(1, 3))
        await proxy.set_many(dict.fromkeys(keys, turn.world.number()), ttl=turn.ttl())
        if turn.chance(0.2):
            await proxy.delete(keys[0], timeout=turn.timeout())


async def replay_history(turn: Turn) -> None:
    """Rebuild a map from its whole history. No outage or overflow justifies a `Resync`."""
    proxy, copy = map_with_history(turn), dict[str, int]()
    watch = proxy.watch(since=0, buffer=turn.buffer())
    async with watch.batches() if turn.chance(0.3) else watch as changes:

        async def take_one() -> None:
            nonlocal copy
            item = await anext(changes)
            for change in item if isinstance(item, list) else [item]:
                if isinstance(change, folkmoot.Resync):
                    turn.demand(turn.plan.has("delete"), f"{change} replaces a replay")
                    copy = dict(change.snapshot)
                    continue
                old = copy.pop(change.key, None)
                turn.demand(old == change.old, f"{change} does not fit {old}")
                if isinstance(change, folkmoot.Changed):
                    copy[change.key] = change.value

        async def is_level() -> bool:
            return copy == dict(await proxy.items())

        await read_until(turn, take_one, is_level, "a replay stays behind")


async def read_own_writes(turn: Turn) -> None:
    proxy, key = turn.proxy("sorted_map"), str(turn.world.number())
    await (proxy.set(key, 1) if turn.chance() else proxy.set_many({key: 1}))
    found = [await proxy.get(key)]
    await proxy.delete(key)
    found.append(await proxy.get(key))
    turn.demand(found == [1, None] or turn.plan.has("delete"), f"{key} was read as {found}")


async def clear_map(turn: Turn) -> None:
    await turn.cluster.map("map").clear()  # not by a proxy that is kept: it may have been deleted


async def write_tree(turn: Turn) -> None:
    proxy, parent = turn.proxy("tree"), "/" + turn.random.choice("ab")
    if turn.chance(0.7):
        path = f"{parent}/{turn.random.choice('ab')}"
        await proxy.create(path, turn.world.number(), parents=True, timeout=turn.timeout())
    else:
        await proxy.delete(parent, recursive=True, timeout=turn.timeout())
    paths = {path for path, _ in await proxy.items()}
    turn.demand(all(path[:2] in paths for path in paths), f"a node has no parent: {paths}")


async def write_list(turn: Turn) -> None:
    proxy, value = turn.proxy("list"), {"number": turn.world.number()}
    await proxy.insert(turn.random.randrange(3), value, timeout=turn.timeout())
    if turn.chance():
        is_removed = await proxy.remove(value, timeout=turn.timeout())
        turn.demand(is_removed or turn.plan.has("delete"), f"{value} was not in the list")


async def follow_list(turn: Turn) -> None:
    proxy, copy = turn.proxy("list"), list[Any]([None])
    async with proxy.watch(initial=True, buffer=turn.buffer()) as changes:

        async def take_one() -> None:
            change = await anext(changes)
            if isinstance(change, folkmoot.Resync):
                copy[:] = change.snapshot
            elif isinstance(change, Inserted):
                copy[change.at : change.at] = change.values
            else:
                turn.demand(copy.pop(change.at) == change.old, f"{change} does not fit {copy}")

        async def is_level() -> bool:
            return bool(copy == await proxy.all())

        await read_until(turn, take_one, is_level, "a copy of the list stays behind")


async def write_multi_map(turn: Turn) -> None:
    proxy, key, value = (
        turn.proxy("multi_map"),
        turn.random.choice(("a", "ab")),
        turn.world.number(),
    )
    is_excused = turn.plan.has("delete")
    turn.demand(await proxy.put(key, value, timeout=turn.timeout()), f"{value} was not new")
    await proxy.put("", value)
    await proxy.delete("")
    turn.demand(value in await proxy.get(key) or is_excused, f"{value} is not under {key}")
    turn.demand(await proxy.remove(key, value) or is_excused, f"{value} was not there")


async def modify(turn: Turn) -> None:
    turn.world.counts["increments begun"] += 1
    try:
        await turn.proxy("value", "n").modify(lambda n: (n or 0) + 1, timeout=turn.timeout())
    except folkmoot.FolkmootError as error:
        turn.world.counts["increments begun"] -= error.applied == "no"
        raise
    turn.world.counts["increments"] += 1


async def audit_modify(turn: Turn) -> None:
    found, counts = await turn.proxy("value", "n").get() or 0, turn.world.counts
    least, most = 0 if turn.plan.has("delete") else counts["increments"], counts["increments begun"]
    turn.demand(least <= found <= most, f"{found} increments, not {least} to {most}")


async def follow(kind: str, read: str, turn: Turn) -> None:
    """Keep a copy by a watch: each change fits it, and in the end it is what the cluster has."""
    proxy, copy, revision = turn.proxy(kind), dict[str, Any](), 0
    async with proxy.watch(initial=True, buffer=turn.buffer()) as changes:

        async def take_one() -> None:
            nonlocal copy, revision
            change = await anext(changes)
            turn.demand(change.revision >= revision, f"{change} comes behind {revision}")
            revision = change.revision
            if isinstance(change, folkmoot.Resync):
                turn.world.counts["resyncs"] += 1
                copy = dict(change.snapshot)
                return
            turn.demand(copy.pop(change.key, None) == change.old, f"{change} does not fit {copy}")
            if isinstance(change, folkmoot.Changed):
                copy[change.key] = change.value

        async def is_level() -> bool:
            return revision > 0 and copy == dict(await getattr(proxy, read)())

        await read_until(turn, take_one, is_level, f"a copy of the {kind} stays behind")


async def read_until(
    turn: Turn,
    take_one: Callable[[], Awaitable[None]],
    is_level: Callable[[], Awaitable[bool]],
    problem: str,
) -> None:
    """Read, impatiently and with pauses, until the round is at rest; then catch up."""
    patience_s = turn.moment()
    while not turn.world.resting.is_set():
        with anyio.move_on_after(patience_s) as scope:
            await take_one()
            await turn.work()
        patience_s = min(2 * patience_s + 0.001, 0.5) if scope.cancelled_caught else turn.moment()
    with anyio.move_on_after(CATCH_UP_S) as scope:
        for taken in itertools.count():
            asked_at = anyio.current_time()
            if await is_level():
                break
            if taken < BACKLOG_MAX:  # the comparison's round trip is not the reader's delay
                scope.deadline += anyio.current_time() - asked_at
            with anyio.move_on_after(0.5):
                await take_one()
    turn.demand(not scope.cancelled_caught, problem)


async def join(turn: Turn) -> None:
    proxy, name = turn.proxy("group"), turn.random.choice(("", "x"))
    turn.excused.append(folkmoot.ConditionFailed)
    timeout = turn.random.choice((0, 0.3))
    if timeout and turn.plan.has(OUTAGES):
        turn.excused.append(folkmoot.OperationTimeout)
    async with proxy.join(1, name=name, timeout=timeout) as me:
        if turn.chance():
            await me.update(2, timeout=turn.timeout())
        is_there = me.name in await proxy.members()
        is_excused = turn.plan.has(OUTAGES, "delete") or turn.user.is_ending
        turn.demand(is_there or is_excused, f"{me} is not listed")


async def stay_registered(turn: Turn) -> None:
    proxy, address = turn.proxy("registry"), str(turn.world.number())
    async with proxy.register("service", address) as me:
        is_healthy = None
        with suppress(folkmoot.FolkmootError):
            await me.set_healthy(False)
            is_healthy = False
        await turn.world.resting.wait()
        with anyio.move_on_after(CATCH_UP_S) as scope:
            while not (turn.plan.has("delete") or turn.user.is_ending):
                found = await proxy.instances("service", unhealthy=True)
                mine = [one.is_healthy for one in found if one.address == address]
                if len(mine) == 1 and is_healthy in (None, mine[0]):
                    break
                await anyio.sleep(0.5)
        turn.demand(not scope.cancelled_caught, f"{me} is not listed as it should be")


async def register(turn: Turn) -> None:
    async with turn.proxy("registry").register("service", "somewhere"):
        await turn.work()


async def watch_briefly(turn: Turn) -> None:
    proxy = turn.proxy(turn.random.choice(("map", "group", "semaphore", "election", "counter")))
    with anyio.move_on_after(turn.moment()):
        async with proxy.watch(initial=turn.chance()) as changes:
            await anext(changes)


# topics


async def publish(turn: Turn) -> None:
    proxy = turn.proxy("topic")
    for _ in range(turn.random.randint(1, 3)):
        revision = await proxy.publish(turn.world.number())
        turn.world.noted["published"].append(revision)


async def subscribe(turn: Turn) -> None:
    proxy, seen = turn.proxy("topic"), list[int]()
    async with proxy.subscribe(since=turn.random.choice((None, 0)), buffer=turn.buffer()) as reader:
        turn.world.noted["read"].append((reader.revision, seen))

        async def take_one() -> None:
            seen.append((await anext(reader)).revision)

        async def is_level() -> bool:
            return bool(reader.revision >= (await proxy.describe()).newest)

        await read_until(turn, take_one, is_level, "a subscriber stays behind")


async def consume(turn: Turn) -> None:
    await publish(turn)
    proxy, is_automatic = turn.proxy("topic"), turn.chance()
    with anyio.move_on_after(0.02 + turn.moment()):
        async with proxy.cursor("c", since=0, auto_ack=is_automatic, buffer=turn.buffer()) as one:
            async for message in one:
                await turn.work()
                turn.world.noted["consumed"].append(message.revision)
                if not is_automatic:
                    await message.ack()


async def consume_exactly_once(turn: Turn) -> None:
    await publish(turn)
    proxy, results = turn.proxy("topic"), turn.proxy("counter_map")
    with anyio.move_on_after(0.02 + turn.moment()):
        async with proxy.cursor("once", since=0, auto_ack=False, buffer=turn.buffer()) as one:
            async for message in one:
                async with turn.cluster.transaction() as transaction:
                    transaction.do(results.add, str(message.revision))
                    transaction.do(message.ack)


async def audit_exactly_once(turn: Turn) -> None:
    if not turn.plan.has("delete"):
        proxy, done = turn.proxy("topic"), dict(await turn.proxy("counter_map").items())
        rest = await _rest_of(turn, "once")
        wanted = {
            str(one): 1 for one in await _revisions(proxy.subscribe(since=0)) if one not in rest
        }
        is_whole = {*map(str, turn.world.noted["published"])} <= {*wanted, *map(str, rest)}
        turn.demand(is_whole, "messages were lost")
        turn.demand(done == wanted, f"{done} were consumed, not {wanted}")


async def audit_topic(turn: Turn) -> None:
    if turn.plan.has("delete"):
        return
    proxy, noted = turn.proxy("topic"), turn.world.noted
    whole, rest = await _revisions(proxy.subscribe(since=0)), await _rest_of(turn, "c")
    turn.demand(set(noted["published"]) <= set(whole), "messages were lost")
    for since, seen in noted["read"]:
        wanted = [revision for revision in whole if revision > since][: len(seen)]
        turn.demand(seen == wanted, f"a subscriber from {since} has read {seen}, not {wanted}")
    lost = set(whole) - {*noted["consumed"], *rest}
    turn.demand(not lost, f"a cursor has passed over {lost}")


def _cursor(topic: folkmoot.Topic[int]) -> Any:
    return topic.cursor("c", since=0, auto_ack=False)


async def _rest_of(turn: Turn, cursor: str) -> list[int]:
    """Return what a cursor has not acknowledged: everything, if there was never room for it."""
    topic = turn.proxy("topic")
    try:
        return await _revisions(topic.cursor(cursor, since=0, auto_ack=False))
    except folkmoot.LimitExceeded as error:
        if not (turn.plan.low_limits and "cursors is reached; delete one" in str(error)):
            raise
        return await _revisions(topic.subscribe(since=0))


async def _revisions(reader: Any) -> list[int]:
    found: list[int] = []
    with suppress(TimeoutError):
        async with reader:
            while True:
                found.append((await asyncio.wait_for(anext(reader), 0.5)).revision)
    return found


async def audit_once(turn: Turn) -> None:
    twice = [what for what, count in Counter(turn.world.noted["once"]).items() if count > 1]
    turn.demand(not twice, f"this came twice: {twice}")


@attrs.frozen
class Use:
    step: Function
    companion: Function | None = None
    audit: Function | None = None
    tidy: Function | None = None


USES = {
    use.step.__name__: use
    for use in (
        *map(Use, (lock, lock_without_a_body, lock_given_back_in_a_transaction, nested_locks)),
        *map(Use, (several_locks, semaphore, read_write_lock, election, first_of_several)),
        *map(Use, (schedule, double_barrier, latch, counter, id_generator)),
        Use(hung_block),
        Use(watch_briefly),
        Use(write_multi_map),
        Use(queue, audit=audit_queue),
        Use(nested_forms, tidy=await_leases),
        Use(renewed_lease, tidy=await_leases),
        Use(long_lease, tidy=await_leases),
        Use(lease_passed_on, tidy=await_leases),
        Use(job_of_a_lease, audit=audit_queue, tidy=await_leases),
        Use(barrier, audit=audit_barrier),
        Use(modify, audit=audit_modify),
        Use(write_map, partial(follow, "map", "items"), tidy=clear_map),
        Use(write_history, replay_history),
        Use(read_own_writes),
        Use(rate_limiter, audit=audit_rate_limiter),
        Use(write_tree, partial(follow, "tree", "items")),
        Use(write_list, follow_list),
        Use(join, partial(follow, "group", "members")),
        Use(register, stay_registered),
        Use(publish, subscribe, audit_topic),
        Use(consume, audit=audit_topic),
        Use(consume_exactly_once, audit=audit_exactly_once),
    )
}
