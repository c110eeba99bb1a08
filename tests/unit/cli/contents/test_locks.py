"""`folkmoot locks`: what it finds, and how it draws it."""

from __future__ import annotations

import json

import anyio
import pytest

import folkmoot
from folkmoot.cli.contents.locks import Task, draw, gather_locks, gather_tasks
from folkmoot.server.reports.holders import Lock, Party


def party(number: int, seconds: float = 2) -> Party:
    return Party(f"shop-{number}", number, seconds)


def test_trees() -> None:
    locks = [
        Lock("mail", "lock", [party(3)], 0, []),
        Lock("orders", "lock", [party(1)], 1, [party(2)]),
        Lock("stock", "semaphore", [party(2), party(6)], 5, [party(3), party(4)]),
        Lock("till\x1b", "lock", [party(2)], 1, [party(5)]),
    ]
    tasks = [
        Task(2, "shop-2", ["orders"], ["stock", "till\x1b", "gone"]),
        Task(3, "shop-3", ["stock"], ["mail"]),
    ]
    assert [*draw(locks, tasks)] == [
        "orders  held by shop-1 (session 1), for 2.0 s",
        "└─ shop-2 (session 2) waits, for 2.0 s",
        "   ├─ stock  held by shop-2 (session 2), for 2.0 s, shop-6 (session 6), for 2.0 s",
        "   │  ├─ shop-3 (session 3) waits, for 2.0 s",
        "   │  ├─ shop-4 (session 4) waits, for 2.0 s",
        "   │  └─ and 3 more",
        "   └─ till\\x1b  held by shop-2 (session 2), for 2.0 s",
        "      └─ shop-5 (session 5) waits, for 2.0 s",
    ]


def test_a_circle_that_was_not_seen_is_drawn_all_the_same() -> None:
    locks = [Lock(name, "lock", [party(1)], 1, [party(1)]) for name in "ab"]
    tasks = [Task(1, "shop-1", ["a"], ["b"]), Task(1, "shop-1", ["b"], ["a"])]
    assert len([*draw(locks, tasks)]) == 4


async def test_the_lock_listing_has_the_holders_and_waiters_of_held_resources() -> None:
    async with folkmoot.open("memory://") as cluster, anyio.create_task_group() as tasks:
        room, book = cluster.semaphore("room", permits=2), cluster.read_write_lock("book")
        await cluster.map("stock").set("apples", 1)
        await cluster.lock("free").release(await cluster.lock("free").acquire())
        async with cluster.election("boss").lead() as term, room.hold(), book.write() as write:
            tasks.start_soon(book.acquire_read)
            while not (await book.describe()).waiting:
                await anyio.lowlevel.checkpoint()
            found = {one.name: one for one in await gather_locks(cluster, "", 10)}
            assert found.keys() == {"boss", "room", "book"}
            assert [one.token for one in found["boss"].holders] == [term.token]
            assert [one.token for one in found["book"].holders] == [write.token]
            assert [one.session for one in found["book"].waiters] == [cluster.client.session_id]
            assert await gather_tasks(cluster, 10) == []
            assert [one.name for one in await gather_locks(cluster, "bo", 10)] == ["book", "boss"]


@pytest.mark.parametrize("delete", ["del rates euro", "del --many rates yen euro"])
def test_a_computation_is_listed_until_its_key_is_deleted(shell, application, delete):
    def compute():
        [row] = json.loads(shell("--json locks"))
        assert (row["type"], row["map"], row["key"]) == ("computation", "rates", "euro")
        assert row["holder"] == row["holders"][0]["client"] != ""
        assert row["seconds"] >= 0
        assert "rates['euro']" in shell("locks")
        assert "is not in" in shell("del rates yen", code=1)
        assert "none of the" in shell("del --many rates yen pound", code=1)
        shell(delete)
        assert "ended the computation of 'euro' in map 'rates'" in shell.stderr
        assert json.loads(shell("--json locks")) == []
        return 1

    assert application.map("rates").get_or_compute("euro", compute) == 1
    assert not application.map("rates").contains("euro")
