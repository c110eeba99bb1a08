"""`Map.get_or_compute`."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext

import anyio
import pytest

import folkmoot
import folkmoot.sync
from folkmoot.testing import simulate

TIMED_OUT = r"\(session \d+\) is still computing the value; if it hangs, delete the key"


class Service:
    """A slow function that counts its calls."""

    def __init__(self, result="value"):
        self.calls, self.result = 0, result

    async def __call__(self):
        self.calls += 1
        await anyio.sleep(2)
        if isinstance(self.result, Exception):
            raise self.result
        return self.result


async def outcomes_of(cache, function, count):
    outcomes = []

    async def call():
        try:
            outcomes.append(await cache.get_or_compute("key", function))
        except (OSError, folkmoot.FolkmootError) as error:
            outcomes.append(error)

    async with anyio.create_task_group() as tasks:
        for _ in range(count):
            tasks.start_soon(call)
    return outcomes


@pytest.mark.parametrize("kind", ["map", "sorted_map"])
@pytest.mark.parametrize("value", ["value", None])
async def test_one_caller_computes_and_a_hit_writes_nothing(cluster, kind, value):
    cache, service = getattr(cluster, kind)("cache"), Service(value)
    assert await outcomes_of(cache, service, 20) == [value] * 20
    sent = cluster.client.core.pipeline.issued
    assert await cache.get_or_compute("key", service) == value
    assert (service.calls, cluster.client.core.pipeline.issued) == (1, sent)


async def test_the_value_expires_and_the_map_is_removed(cluster):
    assert await cluster.map("cache").get_or_compute("key", lambda: 1, ttl=5) == 1
    await anyio.sleep(10)
    assert await cluster.resources() == []


@pytest.mark.parametrize(
    ("result", "error"),
    [(OSError("password"), OSError), (bytes(2 << 20), folkmoot.TooLarge)],
    ids=["raises", "too large"],
)
async def test_each_caller_gets_the_error_of_its_own_function(cluster, result, error):
    cache, service, started = cluster.map("cache"), Service(result), anyio.current_time()
    assert [type(one) for one in await outcomes_of(cache, service, 20)] == [error] * 20
    assert service.calls == 20
    assert anyio.current_time() - started < 7  # two computations in turn, then all others at once
    assert await cache.get_or_compute("key", Service()) == "value"


async def test_one_waiter_takes_over_after_a_failure(cluster):
    cache, service = cluster.map("cache"), Service()
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(outcomes_of, cache, Service(OSError()), 1)
        await anyio.sleep(1)
        assert await outcomes_of(cache, service, 20) == ["value"] * 20
    assert service.calls == 1


async def test_a_waiter_takes_over_after_a_failure_in_a_worker_of_0_10(cluster):
    cache = cluster.map("cache")
    resource = cluster.client.resource("cache", "map")
    await resource.command("folkmoot_compute", 999, "key")

    async def fail():
        await anyio.sleep(1)
        await resource.command("folkmoot_end_computing", 999, "OSError")

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(fail)
        service = Service()
        assert await outcomes_of(cache, service, 5) == ["value"] * 5
    assert (service.calls, await cache.get("key")) == (1, "value")


async def test_no_caller_starves_while_the_key_is_often_deleted(cluster):
    cache, started = cluster.map("cache"), anyio.current_time()

    async def delete_twice():
        for _ in range(2):
            await anyio.sleep(1)
            await cache.delete("key")

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(delete_twice)
        assert await outcomes_of(cache, Service(), 20) == ["value"] * 20
    assert anyio.current_time() - started < 5
    assert not await cache.contains("key")


CHANGES = {
    "set": lambda cache: cache.set("key", "newer"),
    "set_many": lambda cache: cache.set_many({"key": "newer", "other": 1}),
    "delete": lambda cache: cache.delete("key"),
    "delete_many": lambda cache: cache.delete_many(["key"]),
    "delete_prefix": lambda cache: cache.delete_prefix("k"),
    "pop": lambda cache: cache.pop("key", None),
    "clear": lambda cache: cache.clear(),
}


@pytest.mark.parametrize("change", CHANGES)
async def test_a_late_result_is_not_stored(cluster, change):
    cache = cluster.map("cache")

    async def compute():
        await CHANGES[change](cache)
        return "stale"

    assert await cache.get_or_compute("key", compute) == "stale"
    assert await cache.get("key") == ("newer" if change.startswith("set") else None)


async def test_a_caller_after_a_deletion_gets_a_fresh_value(cluster):
    cache = cluster.map("cache")
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(cache.get_or_compute, "key", Service("stale"))
        await anyio.sleep(1)
        await cache.delete("key")
        assert await cache.get_or_compute("key", Service("fresh")) == "fresh"
    assert await cache.get("key") == "fresh"


@pytest.mark.parametrize("is_refused", [False, True])
async def test_a_deletion_in_a_transaction_counts_only_if_it_commits(cluster, is_refused):
    cache = cluster.map("cache")

    async def compute():
        with pytest.raises(folkmoot.OutOfBounds) if is_refused else nullcontext():
            async with cluster.transaction() as t:
                t.do(cache.delete, "key")
                t.do(cluster.counter("c", bounds=(0, 1)).add, 1 + is_refused)
        return 1

    await cache.get_or_compute("key", compute)
    assert await cache.contains("key") is is_refused


async def test_a_waiter_times_out_and_takes_over_after_a_cancellation(cluster):
    cache, service = cluster.map("cache"), Service()

    async def impatient():
        with anyio.move_on_after(5):
            await cache.get_or_compute("key", anyio.sleep_forever, timeout=0)

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(impatient)
        await anyio.sleep(1)
        for timeout in 0, 1:
            with pytest.raises(folkmoot.OperationTimeout, match=TIMED_OUT):
                await cache.get_or_compute("key", service, timeout=timeout)
        assert await outcomes_of(cache, service, 5) == ["value"] * 5
    assert service.calls == 1


async def test_misuse_is_refused(cluster):
    cache = cluster.map("cache")
    with pytest.raises(folkmoot.UsageError, match="would wait for itself"):
        await cache.get_or_compute("key", lambda: cache.get_or_compute("key", int))
    with pytest.raises(folkmoot.UsageError, match="takes a function"):
        await cache.get_or_compute("key", Service()())
    with pytest.raises(folkmoot.UsageError, match="ttl"):
        await cache.get_or_compute("key", int, ttl=-1)
    with pytest.raises(folkmoot.UsageError, match="use a map"):
        await cluster.counter_map("counts").get_or_compute("key", int)
    assert await cache.size() == 0


@pytest.mark.heavy
def test_one_waiter_takes_over_from_a_killed_process():
    service = Service()

    async def caller(function):
        async with folkmoot.open() as cluster:
            return await cluster.map("cache").get_or_compute("key", function)

    async def main(simulation):
        victim = simulation.start(caller, anyio.sleep_forever, name="victim")
        await simulation.sleep(3)
        waiters = [simulation.start(caller, service, name=f"waiter{n}") for n in range(3)]
        await simulation.sleep(3)
        simulation.kill(victim)
        simulation.kill_leader()
        assert [await one for one in waiters] == ["value"] * 3

    simulate(main)
    assert service.calls == 1


@pytest.mark.heavy
def test_the_function_runs_in_the_calling_thread(tmp_path):
    threads = []

    def compute():
        threads.append(threading.current_thread().name)
        time.sleep(0.1)
        return (1, 2)

    with folkmoot.sync.open(f"shared://{tmp_path}") as cluster:
        cache = cluster.map("cache", codec="json")
        with ThreadPoolExecutor(8, "caller") as pool:
            values = [*pool.map(lambda _: cache.get_or_compute("key", compute), range(40))]
        assert values == [[1, 2]] * 40
        assert [name.startswith("caller") for name in threads] == [True]
        with pytest.raises(folkmoot.UsageError, match="async def"):
            cache.get_or_compute("other", Service())
        with pytest.raises(folkmoot.UsageError, match="would wait for itself"):
            cache.get_or_compute("other", lambda: cache.get_or_compute("other", int))


@pytest.mark.heavy
def test_each_thread_gets_its_own_exception(tmp_path):
    def call(number):
        def fail():
            time.sleep(0.05)
            raise KeyError(number)

        with pytest.raises(KeyError) as raised:
            cache.get_or_compute("key", fail)
        return raised.value.args[0]

    with folkmoot.sync.open(f"shared://{tmp_path}") as cluster, ThreadPoolExecutor(8) as pool:
        cache = cluster.map("cache")
        assert [*pool.map(call, range(8))] == [*range(8)]
