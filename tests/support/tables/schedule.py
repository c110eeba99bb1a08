"""The schedule's cases for the table-driven tests that cover every primitive."""

from random import Random
from typing import Any

import pytest

import folkmoot
from tests.support.tables import SUBSCRIBE, Operation, Table


def operations(random: Random, number: int) -> list[Operation]:
    request = random.randrange(1, 5)
    return [
        ("forget", []),
        *[("fire", [request, number + random.randrange(3), random.random() < 0.5])] * 3,
        ("folkmoot_fire", [request, number, True, random.choice([1, 20])]),
        *[("begin", [number, number + random.randrange(3)])] * 2,
        ("folkmoot_enrol", [random.randrange(1, 3), number]),
        ("folkmoot_request", []),
        ("folkmoot_fire_requested", [request, random.choice([0, 20])]),
        *[("folkmoot_begin", [number, number + 1, number, random.random() < 0.5])] * 2,
        ("folkmoot_fail", [number, "why"]),
        ("folkmoot_pause", [random.random() < 0.25, number]),
        *[("release", [number])] * 2,
        ("extend" if number % 2 else "folkmoot_add_ttl", [number, 9]),
        ("withdraw", [request]),
        *SUBSCRIBE,
    ]


async def use(cluster: Any, other: Any) -> None:
    schedule = cluster.schedule("s", every=0.01)
    seen: list[float] = []
    assert schedule.next_due > 0

    async def job(firing: folkmoot.Firing) -> None:
        assert firing.held
        seen.append(firing.due)
        if len(seen) == 3:
            raise StopWorking

    def job_of_a_thread(firing: Any) -> None:
        seen.append(firing.due)
        if len(seen) == 3:
            raise StopWorking

    is_threaded = not isinstance(cluster, folkmoot.Cluster)
    with pytest.raises(StopWorking):
        await schedule.run(job_of_a_thread if is_threaded else job, ends_on_error=True)
    assert seen == sorted(set(seen))
    found = await other.schedule("s", every=0.01).describe()
    assert (found.fired, found.worker) == (pytest.approx(seen[-1]), None)
    assert found.last_run.error == "StopWorking()"

    assert await other.schedule("s", every=0.01).pause()
    assert await other.schedule("s", every=0.01).run_now()
    del seen[-1]
    with pytest.raises(StopWorking):
        await schedule.run(job_of_a_thread if is_threaded else job, ends_on_error=True)
    assert (await schedule.describe()).fired == found.fired
    assert await schedule.resume()


class StopWorking(Exception):
    pass


TABLE = Table(
    operations=operations,
    frees={
        "folkmoot_begin",
        "folkmoot_fail",
        "folkmoot_add_ttl",
        "begin",
        "release",
        "extend",
        "withdraw",
        "unsubscribe",
    },
    filling=[("fire", [1, int, True])],
    idle=[
        ("folkmoot_add_ttl", [1, 9]),
        ("fire", [1, 0]),
        ("folkmoot_fire", [1, 0, False, 9]),
        ("begin", [1, 1]),
        ("folkmoot_begin", [1, 1, 1, False]),
        ("folkmoot_fail", [1, "why"]),
        ("folkmoot_fire_requested", [1, 0]),
        ("folkmoot_pause", [False, 1]),
        ("forget", []),
        ("release", [1]),
        ("extend", [1, 9]),
        ("withdraw", [1]),
    ],
    acts={"folkmoot_enrol", "folkmoot_request"},
    use=use,
)
