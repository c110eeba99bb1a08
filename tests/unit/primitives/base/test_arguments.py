"""An argument binds the calls of the proxy that was given it."""

import pickle  # noqa: TID251 - of this test's own proxies
import warnings
from contextlib import suppress
from functools import partial

import anyio
import pytest

import folkmoot
import folkmoot.sync
from folkmoot.core.protocol.arguments import STORING_COMMANDS
from folkmoot.primitives import BUILTIN_MACHINES
from tests.support.polling import until

pytestmark = pytest.mark.filterwarnings("error::UserWarning")


@pytest.fixture(params=["one client", "two clients"])
async def pair(request, rigged):
    """Two cluster objects of one server, which share a session or have one each."""
    clusters = folkmoot.open("memory://"), folkmoot.open("memory://")
    clusters[0]._client = clusters[1]._client = await rigged.client("old")
    if request.param == "two clients":
        clusters[1]._client = await rigged.client("new")
    return clusters


async def admitted(acquire):
    """Return the results of `acquire`, called until it is refused."""
    results = []
    with suppress(folkmoot.WouldBlock, folkmoot.LimitExceeded):
        while len(results) < 100:
            results.append(await acquire())
    return results


async def test_each_caller_gets_its_own_number_of_permits(pair):
    old, new = (one.semaphore("s", permits=count) for one, count in zip(pair, (8, 2), strict=True))
    await (await old.acquire()).release()
    grants = await admitted(new.acquire_nowait)
    assert len(grants) == 2
    grants += await admitted(old.acquire_nowait)
    assert len(grants) == 8
    assert not await admitted(new.acquire_nowait)
    assert all(grant.held for grant in grants)
    assert await pair[0].semaphore("s").settings() == {"permits": 2}


async def test_a_proxy_without_the_argument_gets_the_value_last_carried(pair):
    first, second = pair
    large, plain = first.semaphore("s", permits=5), first.semaphore("s")
    grants = [await large.acquire(), await second.semaphore("s", permits=3).acquire()]
    grants += await admitted(plain.acquire_nowait)
    assert len(grants) == (await plain.describe()).size == 3
    grants.append(await large.acquire())
    assert len(await admitted(plain.acquire_nowait)) == 1


async def test_a_waiter_keeps_its_limit_when_old_code_raises_it(pair):
    old, new = pair[0].semaphore("s", permits=8), pair[1].semaphore("s", permits=2)
    grants, got = [await old.acquire() for _ in range(4)], []

    async def wait():
        got.append(await new.acquire())

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(wait)
        await anyio.sleep(1)
        assert not await admitted(old.acquire_nowait)  # it does not overtake the waiter
        for grant in grants[:2]:
            await grant.release()
        await anyio.sleep(1)
        assert not got
        await grants[2].release()
    assert (await new.describe()).held == 2


async def test_concurrent_calls_of_two_proxies_keep_their_bounds(pair):
    low, high = pair[0].counter("c", bounds=(0, 10)), pair[1].counter("c", bounds=(0, 60))
    seen = {low: [], high: []}

    async def add(counter):
        for _ in range(10):
            with pytest.raises(folkmoot.OutOfBounds):
                await counter.set(61)
            try:
                seen[counter].append(await counter.add())
            except folkmoot.OutOfBounds:
                assert counter is low or await high.get() == 60

    async with anyio.create_task_group() as tasks:
        for counter in [low, high] * 7:
            tasks.start_soon(add, counter)
    assert max(seen[low]) <= 10
    assert max(seen[high]) == 60


async def test_a_bound_below_the_value_refuses_only_additions(pair):
    await pair[0].counter("c", bounds=(0, 100)).set(50)
    lowered = pair[1].counter("c", bounds=(0, 10))
    with pytest.raises(folkmoot.OutOfBounds):
        await lowered.add()
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(lambda: lowered.wait_for(at_least=5, at_most=10))
        await anyio.sleep(1)
        assert await lowered.add(-1) == 49
        assert (await lowered.describe()).waiting == 1
        assert await lowered.add(-40) == 9
    assert await pair[0].counter("c", bounds=(0, None)).add(1000) == 1009
    await lowered.configure(bounds=(0, 5))
    assert await lowered.get() == 1009


async def test_a_transaction_uses_the_arguments_of_each_proxy(cluster):
    low, high = cluster.counter("c", bounds=(0, 1)), cluster.counter("c", bounds=(0, 5))
    await low.add()

    async def add_to_both():
        async with cluster.transaction() as t:
            t.do(high.add)
            t.do(low.add)

    with pytest.raises(folkmoot.OutOfBounds):
        await add_to_both()
    async with cluster.transaction() as t:
        t.do(low.set, 0)
        t.do(high.add, 4)
    assert await low.get() == 4


async def test_a_smaller_queue_deletes_no_job(pair):
    large, small = pair[0].queue("q", size=5), pair[1].queue("q", size=2)
    assert len(await admitted(lambda: small.put(1))) == 2
    assert len(await admitted(lambda: large.put(1))) == 3
    assert not await admitted(lambda: small.put(1))
    assert await small.size() == 5


@pytest.mark.parametrize("waits", [False, True])
async def test_attempts_bind_the_jobs_that_a_proxy_takes(pair, waits):
    once, producer, taken = pair[1].queue("q", attempts=1), pair[0].queue("q", attempts=9), []

    async def take():
        taken.append(await once.obtain())

    async with anyio.create_task_group() as tasks:
        if waits:
            tasks.start_soon(take)
            await anyio.sleep(1)
        await producer.put("charge")
        if not waits:
            await take()
    await producer.put("other")
    await taken[0].fail()
    assert [one.value for one in await once.dead()] == ["charge"]


@pytest.mark.parametrize(("holder", "other"), [(60, 0), (0, 60)])
async def test_lock_delay_binds_the_grant(cluster, holder, other):
    lease = await cluster.lease(1)
    await cluster.lock("l", lock_delay=holder).acquire(lease=lease)
    later = cluster.lock("l", lock_delay=other)
    assert not await admitted(later.acquire_nowait)
    started = anyio.current_time()
    await later.acquire()
    assert holder <= anyio.current_time() - started < holder + 10


@pytest.mark.parametrize("kind", ["barrier", "double_barrier"])
async def test_other_parties_are_refused_during_a_round(pair, kind):
    def arrive(cluster, parties):
        barrier = getattr(cluster, kind)("b", parties=parties)
        return barrier.wait() if kind == "barrier" else barrier.enter()

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(arrive, pair[0], 3)
        await anyio.sleep(1)
        with pytest.raises(folkmoot.ConditionFailed, match="parties=1, but a round of 3"):
            await arrive(pair[1], 1)
        kept = getattr(pair[0], kind)("b", parties=3)
        tasks.cancel_scope.cancel()
    await anyio.sleep(1)
    await arrive(pair[1], 1)
    assert (await kept.describe()).parties == 1


async def test_an_argument_only_raises_retention(pair):
    first, second = pair
    small = first.topic("t", count=2)
    for number in range(2):
        await small.publish(number)
    await second.topic("t", count=5).publish(2)
    with pytest.warns(UserWarning, match="can only raise retention"):
        await second.topic("t", count=1).publish(3)
    with warnings.catch_warnings(action="ignore"):
        await small.publish(4)
    assert (await small.describe()).retained == 5
    await small.configure(count=1)
    await second.topic("t", count=9).publish(5)
    assert (await small.describe()).retained == 1
    await small.reset_settings()
    assert (await small.settings())["count"] == 9


async def test_history_starts_on_a_map_that_exists(pair):
    plain = pair[0].map("m")
    before = await plain.set("a", 1)
    recorded = pair[1].map("m", history=10)
    await recorded.set("a", 2)
    await plain.set("a", 3)
    async with plain.watch(since=before + 1) as changes:
        assert (await anext(changes)).value in (2, 3)
    assert (await plain.settings())["history"] == 10


@pytest.mark.parametrize(
    ("kind", "argument", "override", "write"),
    [
        ("semaphore", {"permits": 2}, {"permits": 7}, lambda one: one.acquire()),
        ("counter", {"bounds": (0, 2)}, {"bounds": (None, 7)}, lambda one: one.add()),
        ("lock", {"lock_delay": 2}, {"lock_delay": 7}, lambda one: one.acquire()),
        ("queue", {"size": 2}, {"size": 7}, lambda one: one.put(1)),
        ("rate_limiter", {"rate": 2}, {"rate": 7}, lambda one: one.acquire()),
        ("map", {"history": 9}, {"history": 7}, lambda one: one.set("a", 1)),
    ],
)
async def test_configure_overrides_arguments_until_it_is_undone(
    pair, kind, argument, override, write
):
    operator = getattr(pair[0], kind)("r", **({"rate": 1} if kind == "rate_limiter" else {}))
    await operator.configure(**override)
    worker = getattr(pair[1], kind)("r", **argument)
    await write(worker)
    assert override.items() <= (await worker.settings()).items()
    await operator.reset_settings()
    assert argument.items() <= (await worker.settings()).items()


async def test_an_override_covers_only_its_own_setting(cluster):
    await cluster.queue("q").limit(size=7)
    queue = cluster.queue("q", size=1, attempts=3)
    await queue.put(1)
    assert await queue.settings() == {"size": 7, "attempts": 3}


async def test_resize_applies_to_waiters_and_can_be_undone(cluster):
    semaphore = cluster.semaphore("s", permits=1)
    grant = await semaphore.acquire()
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(semaphore.acquire)
        await anyio.sleep(1)
        await semaphore.resize(3)
    await semaphore.reset_settings()
    assert await semaphore.settings() == {"permits": 1}
    assert grant.held


async def test_another_argument_does_not_recreate_a_deleted_resource(cluster):
    first = cluster.counter("c", bounds=(0, 1))
    second = cluster.counter("c", bounds=(0, 2))
    await first.add()
    deletion = cluster.client.directory.send("delete", first._resource.resource_id)
    with pytest.raises(folkmoot.ResourceDeleted):
        await second.add()
    await deletion.wait()
    assert not await cluster.exists("c")


async def test_an_unchanged_argument_is_sent_once(cluster):
    first, second = cluster.counter("c", bounds=(0, 1)), cluster.counter("c", bounds=(0, 99))
    await first.add()
    calls = []
    for _ in range(3):
        calls.append(second._resource.send("add", 1))
        await calls[-1].wait()
    assert [call.by_name for call in calls] == [True, False, False]


async def test_a_resource_closes_with_its_last_proxy(cluster):
    first, second = cluster.semaphore("s", permits=1), cluster.semaphore("s", permits=2)
    await (await first.acquire()).release()
    del first
    await (await second.acquire(2)).release()
    del second

    async def is_gone():
        return not await cluster.exists("s")

    await until(is_gone)


@pytest.mark.heavy
def test_blocking_and_pickled_proxies_keep_their_arguments(tmp_path):
    with folkmoot.sync.open(f"shared://{tmp_path}") as cluster:
        low, high = cluster.counter("c", bounds=(0, 20)), cluster.counter("c", bounds=(0, 99))
        for _ in range(10):
            low.add()
            high.add()
        for counter in low, pickle.loads(pickle.dumps(low)):
            high.add()
            with pytest.raises(folkmoot.OutOfBounds):
                counter.add()
        assert pickle.loads(pickle.dumps(high)).add() == 23


@pytest.mark.parametrize("is_plain_first", [False, True])
@pytest.mark.parametrize(
    ("kind", "argument", "write"),
    [
        ("counter", {"bounds": (0, 2)}, lambda one: one.add()),
        ("semaphore", {"permits": 2}, lambda one: one.acquire()),
        ("queue", {"size": 2}, lambda one: one.put(1)),
        ("queue", {"attempts": 2}, lambda one: one.put(1)),
        ("lock", {"lock_delay": 2}, lambda one: one.acquire()),
    ],
)
async def test_a_declared_limit_binds_a_proxy_without_it(
    cluster, kind, argument, write, is_plain_first
):
    earlier = getattr(cluster, kind)("r") if is_plain_first else None
    declaring = getattr(cluster, kind)("r", **argument)
    await write(earlier or getattr(cluster, kind)("r"))
    assert argument.items() <= (await declaring.settings()).items()


async def test_a_watch_or_a_refused_write_stores_no_limit(cluster):
    stock = cluster.counter("c", bounds=(0, None))
    async with stock.watch():
        for counter in stock, cluster.counter("c"), cluster.counter("c"):
            with pytest.raises(folkmoot.OutOfBounds):
                await counter.add(-1)


async def test_a_proxy_borrows_only_the_arguments_that_it_omits(cluster):
    declaring = cluster.queue("q", size=5, attempts=1)
    await cluster.queue("q", size=3).put(1)
    assert await declaring.settings() == {"size": 3, "attempts": 1}
    stock = cluster.counter("c", bounds=(0, None))
    await cluster.counter("c", bounds=(None, 5)).add(-1)
    assert await stock.get() == -1


async def test_a_write_does_not_bring_back_an_older_declared_limit(cluster):
    _counters = cluster.counter("c", bounds=(0, 3)), cluster.counter("c", bounds=(None, 100))
    assert [await cluster.counter("c").add(10) for _ in range(2)] == [10, 20]
    assert await cluster.counter("c").add(-30) == -10

    _queues = cluster.queue("q", size=9, attempts=4), cluster.queue("q", size=5)
    for _ in range(2):
        await cluster.queue("q").put(1)
        assert await cluster.queue("q").settings() == {"size": 5, "attempts": 4}

    _semaphores = cluster.semaphore("s", permits=8), cluster.semaphore("s", permits=1)
    async with cluster.semaphore("s").hold():
        with pytest.raises(folkmoot.WouldBlock):
            await cluster.semaphore("s").acquire_nowait()


@pytest.mark.parametrize("writers", [0, 1, 2])
@pytest.mark.parametrize("is_plain_first", [False, True])
@pytest.mark.parametrize(
    ("kind", "name", "values", "write"),
    [
        ("counter", "bounds", [(0, None), (None, 50)], lambda one: one.add()),
        ("semaphore", "permits", [3, 5], lambda one: one.acquire()),
        ("queue", "size", [3, 5], lambda one: one.put(1)),
        ("queue", "attempts", [5, 1], lambda one: one.put(1)),
    ],
)
async def test_a_limit_that_is_declared_again_is_the_newest(
    cluster, kind, name, values, write, is_plain_first, writers
):
    proxy = partial(getattr(cluster, kind), "r")
    _earlier = proxy() if is_plain_first else None
    older = [proxy(**{name: value}) for value in values]
    for one in older[:writers]:
        await write(one)
    newest = proxy(**{name: values[0]})
    await write(proxy())
    assert (await newest.settings())[name] == values[0]


async def test_repeating_a_stored_limit_does_not_undo_that_of_another_client(pair):
    plain, kept = pair[0].queue("q"), pair[0].queue("q", size=3)
    await kept.put(1)
    await pair[1].queue("q", size=5).put(2)
    await pair[0].queue("q", size=3).settings()
    await plain.put(3)
    assert (await plain.settings())["size"] == 5


async def test_a_dropped_proxy_lends_no_limit(cluster):
    plain = cluster.counter("c")
    cluster.counter("c", bounds=(0, None))
    assert await plain.add(-1) == -1


def test_the_client_knows_which_commands_store_limits():
    limited = {machine.type_name: machine.folkmoot_limited for machine in BUILTIN_MACHINES}
    assert STORING_COMMANDS.items() <= limited.items()


@pytest.mark.parametrize("has_lease", [False, True])
@pytest.mark.parametrize("earlier", [None, 5])
async def test_a_waiter_without_attempts_gets_those_in_force_at_delivery(pair, earlier, has_lease):
    if earlier:
        old = pair[0].queue("q", attempts=earlier)
        await old.discard(await old.put("earlier"))
    worker, taken = pair[1].queue("q"), []
    lease = await pair[1].lease(60) if has_lease else None

    async def take():
        taken.append(await worker.obtain(lease=lease))

    async with anyio.create_task_group() as tasks:
        for _ in range(2):
            tasks.start_soon(take)
            await anyio.sleep(1)
        for value in "ab":
            await pair[0].queue("q", attempts=1).put(value)
    for task in taken:
        await task.fail()
    assert [one.value for one in await worker.dead()] == ["a", "b"]


@pytest.mark.parametrize("has_lease", [False, True])
async def test_every_waiter_of_a_proxy_keeps_its_attempts(pair, has_lease):
    once, taken = pair[1].queue("q", attempts=1), []
    lease = await pair[1].lease(60) if has_lease else None

    async def take():
        taken.append(await once.obtain(lease=lease))

    async with anyio.create_task_group() as tasks:
        for _ in range(3):  # the first names the queue, and the others use its ID
            tasks.start_soon(take)
            await anyio.sleep(1)
        for value in "abc":
            await pair[0].queue("q", attempts=9).put(value)
    for task in taken:
        await task.fail()
    assert len(await once.dead()) == 3


@pytest.mark.heavy
def test_a_blocking_proxy_borrows_a_limit_only_until_it_is_stored(tmp_path):
    url = f"shared://{tmp_path}"
    with folkmoot.sync.open(url) as cluster, folkmoot.sync.open(url) as other:
        for number in range(3):
            name = f"c{number}"
            declaring, plain = cluster.counter(name, bounds=(0, 1)), cluster.counter(name)
            with pytest.raises(folkmoot.OutOfBounds):
                plain.add(-1)
            for _ in range(50):  # enough calls in a row to bypass the event loop
                cluster.counter("warm").add()
            declaring.add()
            other.counter(name, bounds=(0, 5)).add()
            assert plain.add() == 3
