"""Histories with leases: no secret is recorded, repetitions pass, and double grants do not."""

import json

import attrs
import pytest

import folkmoot
from folkmoot.history.checking import check
from folkmoot.history.reading import read
from folkmoot.history.search import Verdict
from folkmoot.testing import simulate
from tests.search.programs.plan import BUSY
from tests.search.programs.run import run
from tests.support.history.recording import passed, path  # noqa: F401 - a fixture

# ruff: noqa: F811 - the fixture


def record(program):
    async def with_clusters():
        async with folkmoot.open() as one, folkmoot.open() as other:
            return await program(one, other)

    async def main(simulation):
        return await simulation.start(with_clusters)

    return simulate(main, seed=1)


def rewrite(path, change):
    """Replace each line with what `change` returns for it, or drop it for None."""
    lines = [change(json.loads(text)) for text in path.read_text().splitlines()]
    path.write_text("".join(json.dumps(line) + "\n" for line in lines if line is not None))


async def pass_a_lock_on(one, other):
    lease = await one.lease(60)
    await one.lock("l").acquire(lease=lease)
    found = await other.find_lease(lease.id)
    grant = await other.lock("l").acquire(lease=found)
    await other.map("m").set("k", 1, lease=found, fence=grant)
    await found.renew()
    await found.revoke()
    async with one.lock("l"):
        assert await one.map("m").get("k") is None
    return lease.id


@pytest.mark.heavy
def test_a_lock_that_is_passed_on_passes_and_the_secret_is_not_recorded(path):
    secret = record(pass_a_lock_on).rpartition("-")[2]
    assert secret not in path.read_text()
    assert passed(path).tallies["lock"].checked == 4


def test_a_grant_to_a_second_lease_while_the_first_lives_is_a_violation(path):
    async def program(one, other):
        first, second = await one.lease(60), await other.lease(60)
        await one.lock("l").acquire(lease=first)
        await other.lock("twin").acquire(lease=second)
        await first.renew()

    record(program)
    passed(path)
    rewrite(path, lambda line: line | {"resource": "l"} if line.get("resource") else line)
    assert check(read([path])).verdict is Verdict.VIOLATION


def test_a_repetition_of_a_released_grant_is_a_violation(path):
    async def program(one, other):
        lease, tokens = await one.lease(60), []
        for _ in range(2):
            async with one.lock("l").hold(lease=lease) as grant:
                tokens.append(grant.token)
        return tokens

    old, new = record(program)
    passed(path)
    rewrite(path, lambda line: line | {"output": old} if line.get("output") == new else line)
    assert check(read([path])).verdict is Verdict.VIOLATION


@pytest.mark.parametrize("kind", ["semaphore", "queue"])
def test_a_grant_whose_first_answer_was_lost_passes(path, kind):
    async def program(one, other):
        lease = await one.lease(60)
        if kind == "queue":
            await other.queue("x").put("first")
            acquire = one.queue("x").obtain
        else:
            acquire = one.semaphore("x", permits=2).acquire
        grant = await acquire(lease=lease, request_key="k")
        if kind == "queue":
            await other.queue("x").put("urgent", priority=1)
        else:
            await other.semaphore("x", permits=2).acquire()
            await other.semaphore("x", permits=2).describe()
        await acquire(lease=lease, request_key="k")
        return grant.token

    token = record(program)
    rewrite(path, lambda one: None if (one["kind"], one.get("index")) == ("return", token) else one)
    assert passed(path).tallies[kind].unknown == 1


@pytest.mark.slow
@pytest.mark.parametrize("step", ["renewed_lease", "lease_passed_on", "job_of_a_lease"])
@pytest.mark.rotating
def test_random_programs_with_leases_pass(path, step):
    mishaps = "cancel", "partition", "kill leader", "kill"
    run(1, attrs.evolve(BUSY, steps=(step,), mishaps=mishaps))
    passed(path)
