"""Direct tests of guarantees that other tests cover only as a part of something larger."""

import asyncio

import pytest

import folkmoot
from folkmoot.testing import simulate


async def test_a_recreated_lock_issues_higher_tokens():
    async with folkmoot.open("memory://") as cluster:
        first = await cluster.lock("l").acquire()
        await first.release()
        assert await cluster.delete("l")
        assert (await cluster.lock("l").acquire()).token > first.token


@pytest.mark.heavy
def test_a_write_with_an_unknown_outcome_is_not_resent_in_the_next_session():
    async def write(simulation):
        async with folkmoot.open() as cluster:
            counter = cluster.counter("n")
            await counter.add(1)
            simulation.partition("writer", seconds=20)
            with pytest.raises(folkmoot.OutcomeUnknown):
                await counter.add(10)
            assert await counter.add(100) == 101

    async def main(simulation):
        await simulation.start(write, simulation, name="writer")

    simulate(main, seed=1)


def kill_one_of_two(program):
    """Run `program(cluster, work)` in two processes, and kill the first that calls `work(value)`.

    Returns the values of all calls within a minute of that.
    """
    values = []

    async def main(simulation):
        victim = asyncio.Future()

        async def process(name):
            async def work(value):
                values.append(value)
                if not victim.done():
                    victim.set_result(name)
                    await asyncio.sleep(3600)

            async with folkmoot.open() as cluster:
                await program(cluster, work)

        for name in "ab":
            simulation.start(process, name, name=name)
        simulation.kill(await victim)
        await simulation.sleep(60)

    simulate(main, seed=1)
    return values


@pytest.mark.heavy
def test_a_job_is_retried_after_its_worker_dies():
    async def program(cluster, work):
        if await cluster.counter("workers").add() == 1:
            await cluster.queue("q").put("job")
        async with cluster.queue("q").take() as task:
            await work(task.attempt)

    assert kill_one_of_two(program) == [1, 2]


@pytest.mark.heavy
def test_an_occurrence_is_not_repeated_after_its_process_dies():
    async def program(cluster, work):
        async def job(firing):
            await work(firing.due)

        await cluster.schedule("s", every=40).run(job, overlap=True)

    times = kill_one_of_two(program)
    assert [due - times[0] for due in times] == [0, 40]


@pytest.mark.heavy
def test_a_party_that_dies_inside_a_double_barrier_counts_as_having_left():
    async def program(cluster, work):
        async with cluster.double_barrier("b", parties=2):
            await work("inside")
        await work("finished")

    assert kill_one_of_two(program) == ["inside", "inside", "finished"]
