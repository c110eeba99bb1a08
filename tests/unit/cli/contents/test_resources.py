"""What `inspect` shows on a terminal."""

from typing import Any

import pytest

import folkmoot
from folkmoot.cli.contents.resources import describe, flat, for_people, look_up
from folkmoot.client.resource import ResourceHandle, name_of


def inspected(kind: str, description: Any) -> dict[str, Any]:
    return {"type": kind, "description": description}


def test_people_read_how_long_ago_it_was() -> None:
    waiters = ({"since": 12.0, "token": 0}, {"since": 13.0, "token": 0})
    holder = {"since": 11.5, "token": 13}
    lock = inspected("lock", {"holder": holder, "waiters": waiters, "time": 14.0})
    assert dict(for_people(lock)) == {
        "type": "lock",
        "holder.since": "at least 2.5 s ago",
        "holder.token": 13,
        "waiters.0.since": "at least 2.0 s ago",
        "waiters.0.token": 0,
        "waiters.1.since": "at least 1.0 s ago",
        "waiters.1.token": 0,
    }
    assert dict(flat(lock))["description.holder.since"] == 11.5, "scripts get what it always was"


async def test_one_resource_is_found_by_its_name_within_the_timeout(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """`inspect a` listed all that begins with "a", and asked a lock that was away for ever."""
    asked: list[tuple[str, Any]] = []
    query = ResourceHandle.query

    async def noted(self: ResourceHandle, name: str, *args: Any, **options: Any) -> Any:
        asked.append((name_of(name, "query"), options.get("timeout")))
        return await query(self, name, *args, **options)

    async with folkmoot.open("memory://") as cluster:
        for name in ("a", "aa", "ab"):
            await cluster.counter(name).add(1)
        monkeypatch.setattr(ResourceHandle, "query", noted)
        found = await look_up(cluster, "a", 7.0)
        assert found is not None
        assert (await describe(cluster, found, 7.0))["value"] == 1
        assert await look_up(cluster, "b", 7.0) is None
    assert asked == [("find", 7.0), ("describe", 7.0), ("find", 7.0)]


@pytest.mark.parametrize("description", [None, 7, [1, 2], {"since": "noon", "time": "night"}])
def test_a_machine_of_ones_own_may_say_anything(description: Any) -> None:
    found = inspected("greeter", description)
    assert [value for _, value in for_people(found)] == [value for _, value in flat(found)]


async def test_people_read_who_works_on_which_item() -> None:
    async with folkmoot.open("memory://", name="worker") as cluster:
        jobs = cluster.queue("jobs")
        item = await jobs.put("a")
        info = await look_up(cluster, "jobs", 7.0)
        assert info is not None
        async with jobs.take():
            found = inspected("queue", await describe(cluster, info, 7.0))
            [(session, _, _)] = (await jobs.describe()).delivered_to
    assert session != item, "or the labels could be swapped"
    assert [one for one in for_people(found) if one[0].startswith("delivered")] == [
        ("delivered", 1),
        ("delivered_to.0.session", session),
        ("delivered_to.0.client", "worker"),
        ("delivered_to.0.item", item),
    ]
    assert dict(flat(found))["description.delivered_to.0.1"] == "worker", "as ever, for scripts"


def test_a_broken_queue_has_no_workers_to_label() -> None:
    assert dict(for_people(inspected("queue", None))) == {"type": "queue", "description": None}
