"""Operations of the map family whose work must not grow with unrelated data."""

import asyncio

import pytest

import folkmoot
from folkmoot.primitives.data import multi_map_machine
from folkmoot.primitives.maps.map_ranges import MapRanges
from tests.support.primitives.simulated import run


def test_a_path_that_is_too_long_leaves_no_parents():
    async def program(a, b):
        with pytest.raises(folkmoot.BadCommand, match="key_bytes_max"):
            await a.tree("t").create("/a/b/" + "c" * 5000, 1, parents=True)
        assert not await a.tree("t").items()

    run(program)


def test_multi_map_keys_lists_no_pairs(monkeypatch):
    monkeypatch.setattr(multi_map_machine, "PAGE_KEYS_MAX", 2)
    monkeypatch.delattr(MapRanges, "keys")

    async def program(a, b):
        tags, keys = a.multi_map("m"), ["", "a", "a\1", "ab", "b"]
        await asyncio.gather(*(tags.put(key, n) for key in keys for n in range(3)))
        assert await tags.keys() == keys
        assert await tags.keys(prefix="a") == keys[1:4]

    run(program)


def test_pick_lists_a_service_only_after_it_changes(monkeypatch):
    async def program(a, b):
        services, reader = a.registry("r"), b.registry("r")

        async def picked():
            return {one.address for one in await asyncio.gather(*map(reader.pick, "ss"))}

        async with services.register("s", "x") as first, services.register("s", "y"):
            assert await picked() == await picked() == {"x", "y"}
            async with services.register("s/other", "z"):
                with monkeypatch.context() as patch:
                    patch.delattr(MapRanges, "items")
                    assert await picked() == {"x", "y"}
            await first.set_healthy(False)
            assert await picked() == {"y"}
            (await reader.pick("s")).metadata["local"] = 1
            assert (await reader.pick("s")).metadata == {}
        assert await reader.pick("s") is None

    run(program)
