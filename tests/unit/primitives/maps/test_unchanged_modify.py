"""`modify()` writes no value if its function changes nothing, and `owned=` needs a boolean."""

from dataclasses import dataclass
from unittest import mock

import anyio
import pytest

import folkmoot.sync
from folkmoot.primitives.maps import map_updates
from tests.support.primitives.codecs import two_clients


@dataclass
class Span:
    first: int
    last: int


def same(old):
    return old


def resources(cluster, *args, **options):
    yield cluster.map("map", *args, **options), ["k"]
    yield cluster.sorted_map("sorted", *args, **options), ["k"]
    yield cluster.value("value", *args, **options), []


@pytest.mark.parametrize("codec", ["msgpack", "json"])
def test_an_unchanged_value_keeps_its_version(codec):
    with folkmoot.sync.open("memory://") as cluster:
        for (raw, key), (typed, _) in zip(
            resources(cluster, codec=codec), resources(cluster, Span), strict=True
        ):
            assert typed.modify(*key, same) is typed.modify(*key, same, ttl=60) is None
            assert raw.entry(*key) is None
            version = raw.set(*key, {"first": 1, "hidden": 2, "last": 3})
            assert typed.modify(*key, same) == typed.modify(*key, same, ttl=60) == Span(1, 3)
            entry = raw.entry(*key)
            assert (entry.version, entry.ttl is None) == (version, False)
            typed.modify(*key, same, keep_unknown=False)
            assert raw.entry(*key).version > version


@two_clients
async def test_a_reconciling_callback_settles_and_the_expiry_is_set(app, other):
    for (records, key), (observed, _) in zip(resources(app), resources(other), strict=True):
        seen = []

        async def reconcile(change, records=records, key=key, seen=seen):
            seen.append(change)
            assert len(seen) < 10
            await records.modify(*key, lambda old: old and "ready", ttl=5)

        async with records.on_change(reconcile):
            await observed.set(*key, "new")
            await anyio.sleep(1)
            assert (len(seen), await observed.get(*key)) == (2, "ready")
            await anyio.sleep(6)
            assert (len(seen), await observed.entry(*key)) == (3, None)


@two_clients
async def test_the_fence_is_checked_without_a_change(app, other):
    held = await app.lock("lock").acquire()
    values = other.map("map")
    version = await values.set("k", 1)
    assert await values.modify("k", same, fence=held) == 1
    await held.release()
    for key, ttl in ("k", None), ("k", 60), ("absent", None):
        with pytest.raises(folkmoot.Fenced):
            await values.modify(key, same, fence=held, ttl=ttl)
    entry = await values.entry("k")
    assert (entry.version, entry.ttl) == (version, None)


def test_an_expiry_is_not_set_on_a_value_that_the_function_has_not_seen():
    with folkmoot.sync.open("memory://") as cluster:
        for values, key in resources(cluster):
            values.set(*key, 1)

            def interfere(old, values=values, key=key):
                values.set(*key, 2)
                return old

            with pytest.raises(folkmoot.ConditionFailed):
                values.modify(*key, interfere, ttl=60, attempts=1)
            assert values.entry(*key).ttl is None


@two_clients
async def test_below_its_level_a_value_is_rewritten_for_its_expiry(app, other):
    value = app.value("value")
    version = await value.set(1)
    with mock.patch.object(map_updates, "VALUE_TOUCH_LEVEL", app.client.core.feature_level + 1):
        await value.modify(same, ttl=60)
    entry = await value.entry()
    assert entry.version > version
    assert entry.ttl is not None


def test_owned_accepts_only_a_boolean():
    with folkmoot.sync.open("memory://") as cluster, cluster.lock("lock").hold() as held:
        for write, *args in [
            (cluster.map("map").set, "k", 1),
            (cluster.sorted_map("sorted").create, "k", 1),
            (cluster.value("value").set, 1),
            (cluster.set("set").add, "k"),
            (cluster.multi_map("multi").put, "k", 1),
            (cluster.tree("tree").create, "/k", 1),
        ]:
            for owned in held, "no", 1, None:
                with pytest.raises(folkmoot.UsageError, match="expected True or False"):
                    write(*args, owned=owned)
            assert write(*args, owned=True)


def test_the_remedy_for_a_grant_as_owner_works():
    with folkmoot.sync.open("memory://") as cluster:
        with cluster.lease(ttl=60) as lease:
            cluster.lock("lock").acquire(lease=lease)
            cluster.map("map").set("k", 1, lease=lease)
        assert not cluster.map("map").contains("k")
        assert cluster.lock("lock").acquire(timeout=0)
