"""Only a call that puts a feature to use raises the level, and only to that feature's level."""

import asyncio
from contextlib import nullcontext

import anyio
import pytest

import folkmoot
from folkmoot import BadCommand, ConditionFailed, Fenced, PermissionDenied, ResourceTypeError
from folkmoot.core.protocol.levels import PROGRAM_LEVEL
from folkmoot.core.protocol.releases import RELEASES
from folkmoot.primitives import BUILTIN_MACHINES
from tests.releases.old_store import on_old_store

NEW_NAMES = (
    b"\xabremove_idle",
    b"\xa7history",
    b"\xadhistory_bytes",
    b"\xacdead_letters",
    b"\xa6revoke",
    b"\xa7enqueue",
    b"\xbcfolkmoot_add_ensuring_expiry",
    b"\xaddelete_unused",
)
"""As MessagePack strings, because the message of a refusal may mention them."""


async def fill(cluster):
    await cluster.map("old").set("k", 1)
    await cluster.counter("counter").add()
    await cluster.queue("jobs").put("job")


async def revoke(cluster, *, is_running=True):
    queue = cluster.queue("jobs")
    task = await queue.obtain()
    [job] = await queue.running()
    assert job.age is (await queue.status()).oldest_running_age is None
    if not is_running:
        await task.put_back()
        await queue.obtain()
    assert await queue.revoke(job) is is_running


async def default_dead_letters(cluster):
    queue = cluster.queue("new", dead_letters=10_000)
    await queue.configure(size=7, dead_letters=10_000)
    assert await queue.settings() == {"size": 7, "attempts": 10}


async def wait_for_permits(cluster):
    limiter, start = cluster.rate_limiter("rate", rate=1), anyio.current_time()
    await asyncio.gather(*(limiter.acquire() for _ in range(3)))
    assert anyio.current_time() - start == pytest.approx(2, abs=0.2)


def new(cluster):
    return cluster.map("new", history=5)


async def watch(m):
    async with m.watch():
        pass


async def same_settings(proxy):
    await proxy.configure(**await proxy.settings())


async def transact(cluster, *steps):
    async with cluster.transaction() as t:
        for step in steps:
            t.do(*step)


async def fenced_write(cluster):
    async with cluster.lock("lock") as held:
        fence = held.fence
    await new(cluster).set("k", 1, fence=fence)


def open_directly(cluster, name):
    return cluster.client.directory.command("open", name, "map", 1, {"history": 5})


async def delete_unused(cluster):
    [info] = await cluster.resources(prefix="old")
    assert await cluster.client.directory.command("delete_unused", info.id) is None
    assert not await cluster.exists("old")


def expecting(outcome):
    if outcome is Warning:
        return pytest.warns(Warning, match=r"is not set, and \d+ was asked for.*configure\(\)")
    return nullcontext() if outcome is None else pytest.raises(outcome)


# The call, its warning or error, and the level that it leaves on a store of level 4.
CALLS = {
    "create": (lambda c: new(c).set("k", 1), None, 5),
    "create by a watch": (lambda c: watch(new(c)), None, 5),
    "create by open": (lambda c: open_directly(c, "new"), None, 5),
    "configure": (lambda c: c.map("old").configure(history=5), None, 5),
    "configure a new map": (lambda c: c.sorted_map("new").configure(history=5), None, 5),
    "read": (lambda c: new(c).get("k"), None, 4),
    "write to an old map": (lambda c: c.map("old", history=5).set("k", 2), Warning, 4),
    "watch an old map": (lambda c: watch(c.map("old", history=5)), Warning, 4),
    "open an old map": (lambda c: open_directly(c, "old"), None, 4),
    "turn off": (lambda c: c.map("old").configure(history=0), None, 4),
    "turn off for a new map": (lambda c: c.map("new").configure(history=0), None, 4),
    "same settings": (lambda c: same_settings(c.map("old")), None, 4),
    "only a size": (lambda c: c.map("old").configure(history_bytes=9), BadCommand, 4),
    "off, with a size": (
        lambda c: c.map("old").configure(history=0, history_bytes=9),
        None,
        5,
    ),
    "create with only a size": (
        lambda c: c.map("new", history=0, history_bytes=9).set("k", 1),
        None,
        5,
    ),
    "write to another type": (lambda c: c.map("counter", history=5).clear(), ResourceTypeError, 4),
    "configure another type": (
        lambda c: c.map("counter").configure(history=5),
        ResourceTypeError,
        4,
    ),
    "failed condition": (lambda c: new(c).set("k", 1, if_version=7), ConditionFailed, 4),
    "ended fence": (fenced_write, Fenced, 4),
    "transaction": (
        lambda c: transact(c, (c.map("old").set, "k", 2), (new(c).set, "k", 1)),
        None,
        5,
    ),
    "transaction that fails elsewhere": (
        lambda c: transact(c, (new(c).set, "k", 1), (c.map("old").create, "k", 2)),
        folkmoot.NotDone,
        4,
    ),
    "transaction that fails on its own write": (
        lambda c: transact(c, (new(c).set, "k", 1), (new(c).create, "k", 2)),
        folkmoot.NotDone,
        4,
    ),
    "behind a command that makes it succeed": (
        lambda c: asyncio.gather(
            c.map("old").delete("k"),
            transact(c, (new(c).set, "k", 1), (c.map("old").create, "k", 2)),
        ),
        None,
        5,
    ),
    "behind a command that takes its name": (
        lambda c: asyncio.gather(c.counter("new").add(), new(c).set("k", 1)),
        ResourceTypeError,
        4,
    ),
    "wait for permits": (wait_for_permits, None, 4),
    "revoke": (revoke, None, 6),
    "revoke an earlier attempt": (lambda c: revoke(c, is_running=False), None, 4),
    "revoke in no queue": (lambda c: c.queue("new").revoke(1), None, 4),
    "create with dead letters": (lambda c: c.queue("new", dead_letters=5).put(1), None, 6),
    "dead letters for an old queue": (lambda c: c.queue("jobs", dead_letters=5).put(1), Warning, 4),
    "configure dead letters": (lambda c: c.queue("jobs").configure(dead_letters=5), None, 6),
    "default dead letters": (default_dead_letters, None, 4),
    "removable topic": (lambda c: c.topic("t", age=60, remove_idle=True).publish(1), None, 6),
    "permanent topic": (lambda c: c.topic("t", age=60, remove_idle=False).publish(1), None, 4),
    "counter with a TTL": (lambda c: c.counter_map("c").add("k", ttl=60), None, 4),
    "ensure an expiry": (lambda c: c.counter_map("c").add("k", ttl=9, ensure_expiry=True), None, 7),
    "ensure an expiry in another type": (
        lambda c: c.counter_map("old").add("k", ttl=9, ensure_expiry=True),
        ResourceTypeError,
        4,
    ),
    "list sizes": (lambda c: c.client.directory.query("list_usage", "", "", 9), None, 4),
    "delete if unused": (delete_unused, None, 7),
    "two features": (
        lambda c: transact(c, (new(c).set, "k", 1), (c.queue("q", dead_letters=5).put, 1)),
        None,
        6,
    ),
}


async def check_level(store, level):
    await anyio.sleep(3)  # past the retry of a revoked job
    assert store.level == level
    assert any(map(store.has_on_disk, NEW_NAMES)) == (level > 4)
    assert len({one.multiplexer.digest() for one in store.replicas.values()}) == 1
    for replica in store.replicas.values():
        assert replica.multiplexer.levels == {"": level, **dict(RELEASES[level].machines)}


@pytest.mark.parametrize("servers", [3, pytest.param(1, marks=pytest.mark.rotating)])
@pytest.mark.parametrize("name", CALLS)
def test_call(name, servers):
    call, outcome, level = CALLS[name]

    async def program(store):
        async with store.open() as cluster:
            await fill(cluster)
        async with store.open() as cluster:
            with expecting(outcome):
                await call(cluster)
            assert await cluster.counter("counter").add() == 2
        await check_level(store, level)

    on_old_store(program, level=4, servers=servers)


@pytest.mark.parametrize(("name", "level"), [("counter with a TTL", 6), ("ensure an expiry", 7)])
def test_call_on_a_store_of_the_previous_release(name, level):
    async def program(store):
        async with store.open() as cluster:
            assert await CALLS[name][0](cluster) == 1
        assert store.level == level

    on_old_store(program, level=6, servers=1)


@pytest.mark.parametrize(
    ("right", "quota", "name", "outcome", "level"),
    [
        ("read", {}, "watch an old map", Warning, 4),
        ("read", {}, "create by a watch", PermissionDenied, 4),
        ("read", {}, "create by open", PermissionDenied, 4),
        ("write", {}, "configure", PermissionDenied, 4),
        ("write", {}, "revoke", PermissionDenied, 4),
        ("write", {}, "turn off", PermissionDenied, 4),
        ("write", {"resources": 0}, "create", folkmoot.LimitExceeded, 4),
        ("write", {"bytes": 0}, "create", folkmoot.LimitExceeded, 4),
        ("write", {"watches": 0}, "create by a watch", folkmoot.LimitExceeded, 4),
        ("write", {"bytes": 1000}, "create", None, 5),
    ],
)
def test_rights_and_quotas(right, quota, name, outcome, level):
    async def program(store):
        with store.identity("client/root"):
            async with store.open() as cluster:
                await fill(cluster)
                command = cluster.client.directory.command
                await command("set_rules", "client/root", "", ["admin"], True)
                await command("set_rules", "client/ann", "", [right], True)
                await command("set_quota", "client/ann", quota)
                await command("enforce_rules", True)
        with store.identity("client/ann"):
            async with store.open() as cluster:
                with expecting(outcome):
                    await CALLS[name][0](cluster)
        await check_level(store, level)

    on_old_store(program, level=4, servers=1)


@pytest.mark.parametrize(
    ("third", "name", "outcome", "level"),
    [
        (4, "create", BadCommand, 4),
        (4, "turn off", None, 4),
        (5, "create", None, 5),
        (5, "revoke", BadCommand, 4),
        (5, "configure dead letters", BadCommand, 4),
        (6, "ensure an expiry", BadCommand, 4),
    ],
)
def test_one_member_runs_an_earlier_release(third, name, outcome, level):
    async def program(store):
        await store.install(third, 3)
        async with store.open(store.replicas[1]) as cluster:
            await fill(cluster)
            with expecting(outcome):
                await CALLS[name][0](cluster)
        await check_level(store, level)

    on_old_store(program, level=4)


@pytest.mark.parametrize(
    ("missed", "call", "outcome", "level"),
    [
        (lambda c: c.map("new").set("k", 1), lambda c: new(c).set("k", 2), Warning, 4),
        (lambda c: new(c).set("k", 1), lambda c: c.map("new").configure(history=0), None, 5),
    ],
)
def test_a_lagging_follower_catches_up_before_it_decides(missed, call, outcome, level, monkeypatch):
    async def program(store):
        leader = store.replicas[store.simulation.leader]
        async with store.open() as late, store.open(leader) as current:
            await fill(late)
            monkeypatch.setattr(store.follower.applier, "apply", lambda *_: None)
            await missed(current)
            asyncio.get_running_loop().call_later(0.3, monkeypatch.undo)
            with expecting(outcome):
                await call(late)
            assert (await current.map("new").settings())["history"] == 0
        await check_level(store, level)

    on_old_store(program, level=4)


def test_the_newest_release_lists_the_versions_of_its_machines():
    raised = {one.type_name: one.type_version for one in BUILTIN_MACHINES if one.type_version > 1}
    assert dict(RELEASES[PROGRAM_LEVEL].machines) == raised
