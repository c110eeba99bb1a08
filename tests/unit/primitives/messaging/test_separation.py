"""A job that crashes its process takes no other job with it."""

from collections import Counter

import anyio
import pytest

import folkmoot
from folkmoot.primitives.messaging import separation
from folkmoot.primitives.messaging.queue_queries import QueueQueries
from folkmoot.testing import simulate


async def one_worker(cluster, job):
    await cluster.queue("a").worker(job, concurrency=4).wait()


async def two_queues(cluster, job):
    async with cluster.queue("b").worker(job, ttl=60):
        await one_worker(cluster, job)


async def run_loops(cluster, job):
    async with anyio.create_task_group() as tasks:
        for _ in range(4):
            tasks.start_soon(cluster.queue("a").run, job)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("form", "attempts", "processes", "values", "crash_after_s"),
    [
        (one_worker, 2, 1, "abcXdef", 0),
        (one_worker, 2, 1, "abXYcd", 0.3),
        (one_worker, 2, 3, "abcXdefghijklmnopqrstuvwxyz", 0.3),
        (one_worker, 5, 2, "aXbcdef", 0.3),
        (two_queues, 2, 1, "Xab", 0.3),
        (run_loops, 3, 1, "aXbcd", 0.3),
    ],
)
def test_only_the_culprit_becomes_a_dead_letter(form, attempts, processes, values, crash_after_s):
    runs, done, dead, running = Counter(), [], [], {}

    async def main(simulation):
        async def process(number):
            async def job(task):
                runs[task.value] += 1
                if task.value.isupper():
                    await anyio.sleep(crash_after_s)
                    if number in running:
                        simulation.kill(running.pop(number))
                await anyio.sleep(2)
                done.append(task.value)

            config = folkmoot.ClientConfig(session_timeout_s=3)
            async with folkmoot.open(config=config) as cluster:
                await form(cluster, job)

        async with folkmoot.open() as cluster:
            queues = [cluster.queue(name, attempts=attempts) for name in "ab"]
            for value in values:
                await queues[form is two_queues and value == "b"].put(value)
            with anyio.fail_after(90):
                while len({*done, *dead}) < len(values):
                    for number in set(range(processes)) - set(running):
                        running[number] = simulation.start(lambda n=number: process(n))
                    await anyio.sleep(1)
                    dead[:] = [one.value for queue in queues for one in await queue.dead()]

    simulate(main)
    assert dead == [*filter(str.isupper, values)]
    assert runs["X"] == max(runs.values()) == attempts
    assert max(runs[one] for one in done) <= 3


async def held_by_lease(cluster, queue, count):
    """Deliver jobs to a lease, whose end loses them as a crash would."""
    lease = await cluster.lease(ttl=30)
    for _ in range(count):
        await queue.obtain(lease=lease)
    return lease


def starts_of(test, attempts):
    """Run `test(cluster, queue, job)`. Return when each job, of `value` seconds, started."""
    starts = []

    async def job(task):
        starts.append((task.value, anyio.current_time()))
        await anyio.sleep(task.value)

    async def main(_):
        async with folkmoot.open() as cluster:
            await test(cluster, cluster.queue("q", attempts=attempts), job)

    simulate(main)
    return {value: round(at - starts[0][1]) for value, at in starts}


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("attempts", "history", "ttl", "starts"),
    [
        (9, "L", None, [0, 0, 0]),
        (3, "FF", None, [0, 0, 0]),
        (9, "LLF", None, [0, 0, 0]),
        (0, "L" * 11, None, [0, 0, 0]),
        (9, "LL", 60, [0, 4, 9]),
        (3, "FL", 60, [0, 4, 9]),
        (2, "L", None, [0, 2, 2]),
    ],
)
def test_a_jobs_earlier_losses_decide_whether_it_runs_alone(
    attempts, history, ttl, starts, monkeypatch
):
    monkeypatch.setattr(separation, "PATIENCE_S", 1.5)

    async def test(cluster, queue, job):
        for value in 4, 5, 1:
            await queue.put(value)
        for event in history:  # of the first two jobs: lost or failed
            if event == "L":
                await (await held_by_lease(cluster, queue, 2)).revoke()
            else:
                for task in [await queue.obtain(), await queue.obtain()]:
                    await task.fail(delay=0)
        async with queue.worker(job, concurrency=3, ttl=ttl):
            await anyio.sleep(starts[-1] + 1)

    assert starts_of(test, attempts) == dict(zip((4, 5, 1), starts, strict=True))


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("event", "starts"),
    [
        ("none", {6: 0, 2: 6, 1: 8}),
        ("taken elsewhere", {6: 0, 1: 3}),
        ("close", {6: 0}),
        ("old server", {6: 0, 2: 1, 1: 3}),
    ],
)
def test_a_suspect_waits_in_the_queue_for_a_running_job(event, starts, monkeypatch):
    async def test(cluster, queue, job):
        await queue.put(2)
        lease = await held_by_lease(cluster, queue, 1)
        await queue.put(6)
        async with queue.worker(job, concurrency=2):
            if event == "old server":
                monkeypatch.setattr(QueueQueries, "folkmoot_losses", "unknown_query")
            await anyio.sleep(1)
            await lease.revoke()
            await queue.put(1)
            await anyio.sleep(1.5)
            if event == "taken elsewhere":
                assert (await queue.obtain()).attempt == 2
            await anyio.sleep(0 if event == "close" else 7)

    assert starts_of(test, 2) == starts
