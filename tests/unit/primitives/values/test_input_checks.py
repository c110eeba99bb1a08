"""Enum keys, and the errors and warnings for input that is easy to get wrong."""

from enum import Enum

import pytest

import folkmoot
from folkmoot import UsageError
from tests.support.primitives.codecs import two_clients


class Key(Enum):
    A = "a"
    B = "b"
    PATH = "/a"
    NUMBER = 1


@pytest.mark.parametrize("has_read", [False, True])
def test_a_codec_that_contradicts_the_record_warns_once(caplog, has_read):
    name = f"contradicted/{has_read}"

    def warnings():
        return sum("differs from the recorded codec" in text for text in caplog.messages)

    async def program(app, other):
        for codec in ("msgpack", "bytes", None):
            await app.map(name, codec=codec).set("a", b"1")
        client = app if has_read else other
        if has_read:
            kept = app.map(name)
            await kept.set("a", await kept.get("a"))
        assert warnings() == 0
        for _ in range(2):
            await client.map(name, codec="json").set("w", 4)
            assert warnings() == 1
        assert await app.map(name, codec="bytes").get("w") == b"4"

    two_clients(program)()


@two_clients
async def test_an_implausible_expiry_keeps_the_key(app, other):
    await app.map("m").set("a", 1)
    for number in (0, 300, 20270101):
        with pytest.raises(UsageError, match="use ttl="):
            await app.map("m").set("a", 2, expires_at=number)
    assert await app.map("m").get("a") == 1


@two_clients
async def test_a_map_and_its_view_accept_enum_keys(app, other):
    flags = app.map("m")
    await flags.create(Key.A, 0)
    await flags.set(Key.A, 1)
    await flags.set_many({Key.A: 2})
    assert await flags.get_and_set(Key.A, 3) == 2
    assert await flags.replace(Key.A, 4, if_value=3)
    assert await flags.modify(Key.A, lambda old: old + 1) == 5
    assert await flags.get_many([Key.A, Key.B]) == {Key.A: 5}
    assert await flags.items(prefix=Key.A, start=Key.A, stop=Key.B) == [("a", 5)]
    async with flags.cached(prefix=Key.A) as view:
        assert view.get(Key.A, 0) == view[Key.A] == await flags.get(Key.A) == 5
        assert (Key.A in view, Key.B in view, view.get(Key.B, 0)) == (True, False, 0)
        assert list(view) == ["a"]
        with pytest.raises(KeyError):
            view[Key.B]
        with pytest.raises(UsageError, match="keys are str"):
            view.get(Key.NUMBER)
    with pytest.raises(UsageError, match="keys are str"):
        await flags.get(Key.NUMBER)
    assert await flags.pop(Key.A) == 5


@two_clients
async def test_other_collections_accept_enum_keys(app, other):
    await app.set("s").add(Key.A)
    async with app.set("s").cached() as view:
        assert Key.A in view
        assert not view.isdisjoint([Key.A])
    await app.multi_map("mm").put(Key.A, 1)
    assert list(await app.multi_map("mm").get(Key.A)) == [1]
    assert await app.counter_map("c").add(Key.A, 2) == 2
    await app.tree("t").create(Key.PATH, 1)
    assert await app.tree("t").get("/a") == 1


@two_clients
async def test_a_first_write_says_that_its_codec_is_assumed(app, other):
    await app.map("m", codec="json").set("a", 1)
    with pytest.raises(UsageError, match=r'assumed.*codec="json"'):
        await other.map("m").set("a", 1 << 64)


@two_clients
async def test_json_rejects_mixed_dict_keys_clearly(app, other):
    for value in ({Key.A: 1, Key.B: 2}, {"a": 1, 2: 2}):
        with pytest.raises(UsageError, match="keys must be strings"):
            await app.map("m", codec="json").set("a", value)


@two_clients
async def test_a_topic_size_must_be_a_number(app, other):
    with pytest.raises(folkmoot.ConfigError, match="bytes='1MB': expected an integer"):
        await app.topic("t").configure(bytes="1MB")


@two_clients
async def test_a_tree_delete_checks_the_version(app, other):
    tree = app.tree("t")
    await tree.create("/a", 1)
    version = (await tree.entry("/a")).version
    with pytest.raises(folkmoot.ConditionFailed):
        await tree.delete("/a", if_version=version + 1)
    with pytest.raises(UsageError, match="not both"):
        await tree.delete("/a", if_version=version, recursive=True)
    assert await tree.delete("/a", if_version=version) == 1
