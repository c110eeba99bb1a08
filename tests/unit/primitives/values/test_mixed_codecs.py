"""Programs that mix JSON and MessagePack in one resource get their values, or an error."""

import dataclasses
import datetime
import itertools
import json
from contextlib import suppress

import pytest

import folkmoot
from folkmoot.primitives.values import mixed_codecs
from folkmoot.primitives.values.plain_values import unpack_value
from tests.support.primitives.codecs import (
    Literals,
    in_one_tick,
    stored,
    two_clients,
)

PLAIN = [5, 47, 48, 50, 57, 58, -1, 1.5, "5", "", None, True, [5], {"a": 50}]
NOT_JSON = [b"\x00\xff", b"5", {"a": b""}, float("inf")]


def test_only_single_digits_are_valid_in_both_codecs():
    pairs = map(bytes, itertools.product(range(256), b'\x0005 "\xc0'))
    for data in (*(bytes([one]) for one in range(256)), *pairs):
        valid = set()
        for name, decode in ("json", json.loads), ("msgpack", unpack_value):
            with suppress(ValueError):
                decode(data)
                valid.add(name)
        assert mixed_codecs.is_ambiguous(data) == (len(valid) == 2)
        if len(valid) == 1:
            assert mixed_codecs.is_msgpack(data) == (valid == {"msgpack"})


@pytest.mark.slow
@two_clients
async def test_every_writer_and_reader_of_a_json_resource(app, other):
    writes = [
        *itertools.product([None, "msgpack", "json"], PLAIN),
        *itertools.product([None, "msgpack"], NOT_JSON),
    ]
    for number, (writer, value) in enumerate(writes):
        name = f"m{number}"
        await app.map(name, codec="json").set("public", {})
        await other.map(name, codec=writer).set("k", value)  # it does not know the record yet
        is_json = writer != "msgpack" and value in PLAIN
        for reader in (None, "msgpack", "json"):
            proxy = app.map(name, codec=reader)
            if (reader == "json" and not is_json) or (reader, value, is_json) == ("msgpack", 5, 1):
                with pytest.raises(folkmoot.DecodeError, match="codec="):
                    await proxy.get("k")
            else:
                assert repr(await proxy.get("k")) == repr(value)
                assert await proxy.replace("k", value, if_value=value)
                await other.map(name, codec=writer).set("k", value)


@two_clients
async def test_both_remedies_for_a_single_digit_work(app, other):
    async with app.map("m", codec="json").watch(key="public"):
        await app.map("m").set("five", 5)
    await app.map("m", codec="bytes").set("fifty", b"2")  # as older clients wrote it
    explicit = other.map("m", codec="msgpack")
    await explicit.set("new", 50)
    for key in ("five", "fifty"):
        with pytest.raises(folkmoot.DecodeError, match=r"omit codec=.*set_codec\(name, None\)"):
            await explicit.get(key)
    assert await other.map("m").get("five") == 5
    await other.set_codec("m", None)
    assert await explicit.get("fifty") == 50
    assert await explicit.replace("new", 1, if_value=50)


@two_clients
async def test_other_resources_keep_the_shortest_form(app, other):
    await app.map("m", codec="json").set("k", 4)
    await other.map("m", codec="msgpack").set("k", 50)
    await other.delete("m")
    await app.map("raw", codec="bytes").set("k", b"")
    await app.set_codec("raw", "bytes")
    for name, record in ("m", "msgpack"), ("new", "msgpack"), ("raw", "bytes"):
        await other.map(name, codec="msgpack").set("k", 50)
        assert (await stored(other, name), await other.codec_of(name)) == ({"k": b"2"}, record)


@two_clients
async def test_first_write_of_several_values(app, other):
    for name in "ab":
        await app.map(name, codec="json").set("k", 4)
    await other.map("a", codec="msgpack").set_many({"k": 50, "last": "text"})
    async with other.transaction() as t:
        t.do(other.map("b", codec="msgpack").set, "k", 50)
        t.do(other.map("c", codec="json").set, "k", 4)
        t.do(other.map("c", codec="msgpack").set, "k", 50)
    assert [await app.map(name).get("k") for name in "abc"] == [50] * 3


@pytest.mark.heavy
@pytest.mark.parametrize(("codec", "value"), [("msgpack", 50), (None, b"\xff")])
def test_every_primitive_returns_a_msgpack_value(codec, value):
    async def program(app, other):
        await app.value("v", codec="json").set(4)
        await other.value("v", codec=codec).set(value)
        assert await app.value("v").get() == value
        await app.sorted_map("s", codec="json").set("k", 4)
        await other.sorted_map("s", codec=codec).set("k", value)
        assert await app.sorted_map("s").get("k") == value
        await app.list("l", codec="json").append(2)
        await other.list("l", codec=codec).append(value)
        assert await app.list("l").all() == [2, value]
        assert await app.list("l").index(value) == 1
        assert await app.list("l").remove(value)
        await app.tree("t", codec="json").create("/a", 4)
        await other.tree("t", codec=codec).create("/b/c", value, parents=True)
        assert await app.tree("t").get("/b/c") == value
        await app.multi_map("mm", codec="json").put("other", 4)
        await other.multi_map("mm", codec=codec).put("k", value)
        pairs = app.multi_map("mm")
        assert await pairs.get("k") == [value]
        assert await pairs.contains("k", value)
        assert await pairs.touch("k", value, 60)
        assert await pairs.remove("k", value)
        assert not await pairs.contains("k", value)
        await app.queue("q", codec="json").put(4)
        await other.queue("q", codec=codec).put(value)
        for expected in (4, value):
            async with app.queue("q").take() as task:
                assert task.value == expected
        async with app.topic("news", codec="json").subscribe(), app.topic("news").subscribe() as it:
            await other.topic("news", codec=codec).publish(value)
            assert (await anext(it)).value == value
        async with (
            app.election("e", codec="json").watch(),
            other.election("e", codec=codec).lead(value=value),
        ):
            assert (await app.election("e").leader()).value == value
        async with (
            app.group("g", codec="json").join(4, name="a"),
            other.group("g", codec=codec).join(value, name="b"),
        ):
            assert await app.group("g").members() == {"a": 4, "b": value}

    two_clients(program)()


@dataclasses.dataclass
class User:
    age: int


@two_clients
async def test_unknown_fields_survive_in_either_codec(app, other):
    await app.map("m", codec="json").set("json", {"age": 1, "extra": "x"})
    await app.map("m", codec="msgpack").set("msgpack", {"age": 1, "extra": b"x"})
    for key, codec, extra in ("json", "msgpack", "x"), ("msgpack", None, b"x"):
        await other.map("m", User, codec=codec).modify(key, lambda _: User(2), keep_unknown=True)
        assert await app.map("m").get(key) == {"age": 2, "extra": extra}


def test_write_that_json_cannot_hold_warns(caplog):
    async def program(app, other):
        await app.map("warned", codec="json").set("k", 4)
        await other.map("warned").set("k", 5)
        assert not caplog.messages
        await other.map("warned").set("k", b"")

    two_clients(program)()
    assert "codec msgpack differs from the recorded codec, json" in caplog.text


@two_clients
async def test_each_remedy_for_an_unencodable_value_works(app, other):
    async def message(proxy, value):
        with pytest.raises(folkmoot.UsageError) as caught:
            await proxy.set("k", value)
        return str(caught.value)

    assert (await message(app.map("a", int), "5")).endswith("int is needed, not str")
    assert "codec=" not in await message(app.map("b", User), {"age": 1})

    dated = {"at": datetime.datetime(2026, 1, 1, tzinfo=datetime.UTC)}
    assert await message(app.map("c"), dated) == (
        "map 'c', key 'k': codec msgpack cannot encode this dict: can not serialize "
        "'datetime' object; to store other types, pass type= or codec=YourCodec()"
    )
    await app.map("c", type=dict[str, datetime.datetime]).set("k", dated)
    await app.map("custom", codec=Literals()).set("k", {1})

    assert 'pass codec="json"' in await message(app.map("d"), 1 << 70)
    await app.map("d", codec="json").set("k", 1 << 70)


@two_clients
async def test_closing_an_unused_resource_does_not_fail_a_converted_write(app, other):
    unused = app.counter("unused")
    await unused.add()

    async def drop():
        app.client.core.traffic.release(unused._resource.target)

    first, second = app.map("m", codec="json").set("a", 4), app.map("m").set("b", 50)
    results = await in_one_tick(first, second, drop())
    assert isinstance(results[1], int)
    assert await stored(other, "m") == {"a": b"4", "b": b"50"}
