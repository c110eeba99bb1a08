"""`entries` and `get_many` return one revision, however many pages they need."""

import pytest

from folkmoot import Entry
from folkmoot.client.client import ResourceHandle
from folkmoot.primitives.maps import map_machine
from tests.support.primitives.rig import rig


def write_before_read(monkeypatch, is_due, write):
    """Run `write` once, before the first query for which `is_due(name, args)` is true."""
    query, pending = ResourceHandle.query, [write]

    async def delayed(self, operation, *args, **options):
        if pending and is_due(operation.__name__, args):
            await pending.pop()()
        return await query(self, operation, *args, **options)

    monkeypatch.setattr(ResourceHandle, "query", delayed)


@pytest.mark.parametrize("page_keys", [2, 100])
async def test_entries_returns_the_values_versions_and_ttls_of_a_range(monkeypatch, page_keys):
    monkeypatch.setattr(map_machine, "PAGE_KEYS_MAX", page_keys)
    async with rig(1) as it:
        m = it.map()
        for key in ("a", "b/1", "b/2", "b/3", "b/4", "c"):
            await m.set(key, key, ttl=600 if key == "b/3" else None)
        for options in ({}, {"prefix": "b/"}, {"start": "b/2", "stop": "c"}, {"limit": 3}):
            entries = await m.entries(**options)
            assert [*entries] == await m.keys(**options)
            for key, entry in entries.items():
                assert (entry.value, entry.version) == (key, (await m.entry(key)).version)
                assert bool(entry.ttl) == (key == "b/3")
        page = await m.entry_page(prefix="b/", limit=1)
        assert (page.items, page.next) == ({"b/1": await m.entry("b/1")}, "b/1\0")
        assert page.revision >= m.revision


async def test_entries_include_changes_to_pages_already_read(monkeypatch):
    monkeypatch.setattr(map_machine, "PAGE_KEYS_MAX", 2)
    async with rig(2) as it:
        other = it.map(1)
        first = await other.set_many(dict.fromkeys("abcde", 0))

        async def write():
            await other.delete("b")
            await other.set_many({"a": 1, "bb": 1, "e": 1}, ttl=600)

        write_before_read(monkeypatch, lambda _, args: args[1:2] == ("d\0",), write)
        entries = await it.map().entries()
        assert [*entries] == ["a", "bb", "c", "d", "e"]
        assert entries["c"] == entries["d"] == Entry(0, first, None)
        for entry in map(entries.get, ("a", "bb", "e")):
            assert (entry.value, entry.version, round(entry.ttl, -1)) == (1, other.revision, 600)


async def test_get_many_reads_whatever_set_many_stored():
    pages = {f"page/{number}": "x" * 30_000 for number in range(20, 0, -1)}
    async with rig(1) as it:
        m = it.map()
        await m.set_many(pages)
        found = await m.get_many([*pages, "absent", "page/1"])
        assert [*found.items()] == [*pages.items()]


async def test_get_many_includes_changes_to_keys_already_read(monkeypatch):
    monkeypatch.setattr(map_machine, "PAGE_BYTES_MAX", 10)
    async with rig(2) as it:
        other = it.map(1)
        await other.set_many(dict.fromkeys("abde", "old value"))

        async def write():
            await other.delete("b")
            await other.set_many(dict.fromkeys(["a", "bb", "c", "e"], "new value"))

        write_before_read(monkeypatch, lambda _, args: args == (["e"],), write)
        assert await it.map().get_many([*"edcba"]) == {
            **dict.fromkeys("ace", "new value"),
            "d": "old value",
        }
