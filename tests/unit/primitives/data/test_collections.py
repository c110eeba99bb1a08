"""What the proxies of data promise beyond one command: whole reads, equality, honest errors."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from types import MappingProxyType
from typing import Any

import anyio
import attrs
import pytest

import folkmoot
from folkmoot.primitives.data import tree_machine
from folkmoot.primitives.data.list_machine import BYTES_MAX
from folkmoot.testing import Simulation, simulate


def simulated(body: Callable[[folkmoot.Cluster], Awaitable[None]]) -> Callable[[], None]:
    """Make a test of a program, which runs in virtual time."""

    async def main(sim: Simulation) -> None:
        async with folkmoot.open() as cluster:
            await body(cluster)

    def test() -> None:
        simulate(main, seed=1)

    return test


@attrs.frozen
class Old:
    name: str


@attrs.frozen
class New:
    name: str
    credit: float = 0
    tags: list[str] = attrs.field(factory=list)


# Reads of more than a page


@pytest.mark.heavy
@simulated
async def test_a_long_list_is_read_at_one_revision(cluster: folkmoot.Cluster) -> None:
    """Read in pages, it had values twice, or not at all."""
    items, stay = cluster.list("l"), [f"{n:03}" + "x" * 1000 for n in range(300)]
    await items.extend(stay)

    async def churn() -> None:
        async with folkmoot.open() as other:
            while True:
                await other.list("l").insert(0, "passing")
                await other.list("l").pop(0)

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(churn)
        for _ in range(20):
            assert await items.all() in (stay, ["passing", *stay])
        tasks.cancel_scope.cancel()


@simulated
async def test_a_resync_has_all_of_the_longest_list(cluster: folkmoot.Cluster) -> None:
    items = cluster.list("l", codec="bytes")
    for _ in range(16):
        await items.extend([bytes(128)] * (BYTES_MAX // 16 // 128))
    async with items.watch(initial=True) as changes:
        first = await anext(changes)
    assert isinstance(first, folkmoot.Resync)
    assert sum(map(len, first.snapshot)) == BYTES_MAX


@pytest.mark.heavy
def test_many_children_are_read_at_one_revision(monkeypatch: pytest.MonkeyPatch) -> None:
    """A node that moves between the first page and the last was seen twice, or not at all."""
    monkeypatch.setattr(tree_machine, "PAGE_KEYS_MAX", 2)
    stay = list("bcdefgh")

    async def move(there: str, here: str) -> None:
        async with folkmoot.open() as other:
            tree = other.tree("t")
            while True:
                async with other.transaction() as t:
                    t.do(tree._map.delete, f"/p/{there}")
                    t.do(tree.create, f"/p/{here}", 0)
                await tree.create("/p/b/below", 0)
                await tree.delete("/p/b/below")
                there, here = here, there

    async def body(cluster: folkmoot.Cluster) -> None:
        tree = cluster.tree("t")
        for name in ("a", *stay):
            await tree.create(f"/p/{name}", 0, parents=True)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(move, "a", "z")
            for _ in range(20):
                assert await tree.children("/p") in (["a", *stay], [*stay, "z"])
            tasks.cancel_scope.cancel()

    simulated(body)()


@pytest.mark.heavy
@simulated
async def test_a_page_of_children_is_bounded_in_bytes(cluster: folkmoot.Cluster) -> None:
    """4096 long names were more than an answer may be."""
    tree, names = cluster.tree("t"), [f"{n:04000}" for n in range(70)]
    for name in names:
        await tree.create(f"/{name}", 0)
    (page, _), _ = await tree._read(tree_machine.TreeMachine.children, "", "")
    assert len(page) < len(names)
    assert await tree.children() == names


# Equality


@pytest.mark.heavy
@simulated
async def test_a_value_is_equal_to_what_get_has_returned(cluster: folkmoot.Cluster) -> None:
    """Only equal bytes were equal, so a loop of get and replace never ended."""
    cases: list[tuple[Any, Any, Any, Any, Any]] = [
        (None, 0, float, 0.0, 1.0),  # as 0.1.0 has written a float
        (Old, Old("a"), New, New("a"), New("a", 1)),
        (None, {"a": 1, "b": [{"c": 1, "d": 2}]}, None, {"b": [{"d": 2, "c": 1}], "a": 1}, {}),
        (None, {"a": 1, "b": 2}, dict[str, int], {"b": 2, "a": 1}, {"a": 1}),
    ]
    for written_as, written, kind, equal, other in cases:
        await cluster.value("v", written_as).set(written)
        value = cluster.value("v", kind)
        assert await value.get() == equal
        assert not await value.replace(equal, if_value=other)
        assert await value.replace(other, if_value=equal)
        assert await value.get() == other

        await cluster.list("l", written_as).append(written)
        items = cluster.list("l", kind)
        await items.insert(0, other)
        assert await items.index(equal) == 1
        assert await items.remove(equal)
        assert await items.index(equal) is None
        assert not await items.remove(equal)
        assert await items.pop() == other


@simulated
async def test_if_value_does_not_match_an_absent_or_different_value(
    cluster: folkmoot.Cluster,
) -> None:
    plain, typed = cluster.map("m"), cluster.map("m", New)
    assert await typed.replace("k", New("b"), if_value=New("a")) is None
    await plain.set("k", {"a": 1})
    assert await plain.replace("k", 0, if_value={"a": True}) is None
    assert await typed.replace("k", New("b"), if_value=New("a")) is None  # it cannot be read


@simulated
async def test_only_one_concurrent_replace_of_an_equal_value_succeeds(
    cluster: folkmoot.Cluster,
) -> None:
    await cluster.value("v", Old).set(Old("a"))
    value, won = cluster.value("v", New), []

    async def compete(credit: int) -> None:
        if await value.replace(New("a", credit), if_value=New("a")):
            won.append(New("a", credit))

    async with anyio.create_task_group() as tasks:
        for credit in range(1, 5):
            tasks.start_soon(compete, credit)
    assert won == [await value.get()]


@simulated
async def test_a_multi_map_has_equal_values_once(cluster: folkmoot.Cluster) -> None:
    cases: list[tuple[Any, Any, Any, Any, Any]] = [
        (New, New("a", 5), New, New("a", 5.0), New("a", 6)),
        (Old, Old("a"), New, New("a"), New("a", tags=["x"])),
        (None, {"a": 1, "b": 2}, None, {"b": 2, "a": 1}, {"a": 2, "b": 1}),
    ]
    for written_as, written, kind, equal, other in cases:
        await cluster.multi_map("m", written_as).put("k", written)
        many = cluster.multi_map("m", kind)
        assert await many.get("k") == [equal]
        assert await many.contains("k", equal)
        assert not await many.contains("k", other)
        assert not await many.put("k", equal)
        assert await many.remove("k", equal)


# Methods of several commands


@simulated
async def test_an_error_behind_the_first_command_does_not_say_that_nothing_changed(
    cluster: folkmoot.Cluster,
) -> None:
    keys, many, tree = cluster.map("m"), cluster.multi_map("many"), cluster.tree("t")
    await keys.set_many({f"k{n}": 1 for n in range(1001)})
    await many._map.set_many({f"k\0{n}": 1 for n in range(1001)})
    methods: list[Callable[[Any], Awaitable[object]]] = [
        lambda held: keys.delete_prefix("k", fence=held),
        lambda held: many.delete("k", fence=held),
        lambda held: tree.create("/a/b/c", 1, parents=True, fence=held),
    ]
    for method in methods:
        held = await cluster.lock("l").acquire()
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(held.release)  # behind the first command
            with pytest.raises(folkmoot.Fenced, match="before that") as caught:
                await method(held)
        assert caught.value.applied == "maybe"
        with pytest.raises(folkmoot.Fenced) as caught:
            await method(held)
        assert caught.value.applied == "no"
    assert (await keys.size(), await many.size(), await tree.children()) == (1, 1, ["a"])


@simulated
async def test_parents_that_were_there_are_no_change(cluster: folkmoot.Cluster) -> None:
    tree = cluster.tree("t")
    await tree.create("/a/b", 1, parents=True, owned=True)
    with pytest.raises(folkmoot.ConditionFailed) as caught:
        await tree.create("/a/b/c", 1, parents=True)
    assert caught.value.applied == "no"


# Transactions


@simulated
async def test_a_transaction_takes_arguments_as_they_are_at_do(cluster: folkmoot.Cluster) -> None:
    """A dict or a list that was used again was written in its last state each time."""
    rows, items = cluster.map("rows"), cluster.list("l")
    row: dict[str, list[int]] = {"n": []}
    async with cluster.transaction() as t:
        for n in range(2):
            row["n"].append(n)
            t.do(rows.set, f"a{n}", row)
            t.do(rows.set, f"b{n}", value=row)
            t.do(partial(rows.set, f"c{n}", row))
            t.do(rows.set_many, MappingProxyType({f"d{n}": row}))  # which deepcopy refuses
            t.do(items.extend, row.values())
            t.do(items.extend, (one for one in row["n"]))
        row.clear()
    assert await rows.values() == [{"n": [0]}, {"n": [0, 1]}] * 4
    assert await items.all() == [[0], 0, [0, 1], 0, 1]


@simulated
async def test_a_write_of_nothing_does_not_refuse_a_transaction(cluster: folkmoot.Cluster) -> None:
    items = cluster.list("l")
    async with cluster.transaction() as t:
        t.do(items.clear)
        t.do(items.extend, [])
        t.do(cluster.map("m").set_many, {})
        t.do(cluster.set("s").add_many, [])
        t.do(items.extend, [1])
    assert await items.all() == [1]


# Others


@simulated
async def test_a_watch_of_a_service_leaves_out_those_below_it(cluster: folkmoot.Cluster) -> None:
    registry = cluster.registry("r")
    async with registry.register("api/v2", "v2:1"), registry.watch("api", initial=True) as changes:
        async with registry.register("api/v2", "v2:2"), registry.register("api", "v1:1") as me:
            first, second = await anext(changes), await anext(changes)
        assert isinstance(first, folkmoot.Resync)
        assert isinstance(second, folkmoot.Changed)
        assert (first.snapshot, second.key) == ({}, me.name)


@simulated
async def test_services_come_in_order(cluster: folkmoot.Cluster) -> None:
    registry = cluster.registry("r")
    async with registry.register("a", "x"), registry.register("a-b", "y"):
        assert await registry.services() == ["a", "a-b"]


@simulated
async def test_add_many_leaves_a_time_to_live_as_add_does(cluster: folkmoot.Cluster) -> None:
    online = cluster.set("s")
    await online.add("a", ttl=1)
    await online.add_many(["a", "b"])
    await anyio.sleep(3)
    assert await online.elements() == ["b"]


@simulated
async def test_a_version_below_zero_is_refused(cluster: folkmoot.Cluster) -> None:
    """To the machine, -1 means any version."""
    keys = cluster.map("m")
    await keys.set("a", 1)
    with pytest.raises(folkmoot.UsageError, match="if_version=-1"):
        await keys.set("a", 2, if_version=-1)
    with pytest.raises(folkmoot.UsageError, match="if_version=-1"):
        await keys.delete("a", if_version=-1)


@pytest.mark.anyio
@pytest.mark.parametrize("at", [1, -1])
async def test_getting_an_undecodable_item_raises(at) -> None:
    async with folkmoot.open("memory://") as cluster:
        for value in 1, "text":
            await cluster.list("l").append(value)
        assert await cluster.list("l", int).get(at - 1) == 1
        with pytest.raises(folkmoot.DecodeError):
            await cluster.list("l", int).get(at)
