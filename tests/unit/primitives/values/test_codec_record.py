"""Proxies record their codec, and those without one follow the record."""

import dataclasses
from unittest.mock import Mock

import anyio
import pytest

import folkmoot
from folkmoot.history.checking import check
from folkmoot.history.reading import read
from folkmoot.primitives.values.stored_values import AmbiguousCodec, StoredCodec, choose_codec
from folkmoot.testing import simulate
from tests.support.primitives.codecs import Literals, in_one_tick, stored, two_clients

pytestmark = pytest.mark.slow


@dataclasses.dataclass
class Blob:
    data: bytes


@two_clients
async def test_first_read_follows_and_explicit_codec_wins(app, other):
    await app.map("m", codec="json").set("a", 4)
    assert await other.map("m").get("a") == 4
    with pytest.raises(folkmoot.DecodeError, match="9 in the recorded codec, json, but 48"):
        await other.map("m", codec="msgpack").get("a")
    await other.map("m", codec="msgpack").set("b", 1)
    assert await stored(app, "m") == {"a": b"4", "b": b"\x01"}
    assert await other.codec_of("m") == "json"
    assert [one.config for one in await other.resources()] == [{}]


@two_clients
async def test_first_write_to_a_map_follows(app, other):
    for name in "abcde":
        await app.map(name, codec="json").set("k", 4)
    assert await other.map("a").get_and_set("k", 50) == 4
    await other.map("b").set_many({"k": 50})
    assert await other.map("c").replace("k", 50, if_value=4)
    await other.map("d").modify("k", lambda value: value + 46)
    for name in "abcd":
        assert await stored(app, name) == {"k": b"50"}
    await other.map("e", Blob).set("k", Blob(b"\xff"))
    assert await app.map("e", Blob, codec="json").get("k") == Blob(b"\xff")


@two_clients
async def test_first_comparison_finds_another_form(app, other):
    raw = StoredCodec("test", "json").raw
    await app.map("m", codec=raw).set("k", b"[1,2]")
    assert await other.map("m").replace("k", 50, if_value=[1, 2])
    assert await stored(app, "m") == {"k": b"50"}
    for name in "ab":
        await app.list(name, codec=raw).extend([b"4", b"52", b"[1,2]"])
    assert await other.list("a").index(52) == 1
    assert await other.list("b").remove([1, 2])


@two_clients
async def test_first_write_to_other_primitives_follows(app, other):
    queue, tree = app.queue("q", codec="json"), app.tree("t", codec="json")
    await queue.put(4)
    await other.queue("q").put(50)
    for expected in (4, 50):
        async with queue.take() as task:
            assert task.value == expected
    await tree.create("/a", 4)
    await other.tree("t").create("/b/c/d", 50, parents=True)
    assert [await tree.get(path) for path in ("/b", "/b/c", "/b/c/d")] == [None, None, 50]
    async with app.topic("news", codec="json").subscribe() as messages:
        await other.topic("news").publish(50)
        assert (await anext(messages)).value == 50
    election = app.election("e", codec="json")
    async with election.watch(), other.election("e").lead(value=50):
        assert (await election.leader()).value == 50


@two_clients
async def test_multi_map_digest_follows(app, other):
    for name in "abc":
        await app.multi_map(name, codec="json").put("k", 4)
    assert not await other.multi_map("a").put("k", 4)
    assert await other.multi_map("b").contains("k", 4)
    assert await other.multi_map("c").remove("k", 4)


@two_clients
async def test_value_outside_the_recorded_codec_changes_nothing(app, other):
    await app.map("m", codec="bytes").set("k", b"4")
    await app.set_codec("m", "bytes")
    with pytest.raises(folkmoot.UsageError, match="recorded codec, bytes, cannot encode"):
        await other.map("m").set("k", 5)
    assert await stored(app, "m") == {"k": b"4"}


@two_clients
async def test_transaction_follows_each_record(app, other):
    for name in "ab":
        await app.map(name, codec="json").set("k", 4)
    async with other.transaction() as t:
        t.do(other.counter("n").add, 1)
        t.do(other.map("a").replace, "k", 50, if_value=4)
        t.do(other.map("b").set, "k", 50)
        t.do(other.map("c", codec="json").set, "k", 4)
        t.do(other.map("c").set, "k", 50)
    assert [await stored(app, name) for name in "abc"] == [{"k": b"50"}] * 3
    assert await app.counter("n").get() == 1


@two_clients
async def test_watch_opened_before_the_first_write_follows(app, other):
    async with other.map("m").watch() as changes:
        assert await app.codec_of("m") is None
        await app.map("m", codec="json").set("k", 4)
        assert (await anext(changes)).value == 4


@two_clients
async def test_recreated_resource_has_a_new_record(app, other):
    reader = other.map("m")
    for codec in ("json", "msgpack", "json"):
        await app.map("m", codec=codec).set("k", 4)
        assert await reader.get("k") == 4
        await app.delete("m")
        assert await app.codec_of("m") is None
    await reader.set("k", 50)
    assert await app.map("m", codec="msgpack").get("k") == 50


@two_clients
async def test_only_set_codec_labels_existing_data(app, other):
    await app.map("m", codec="bytes").set("a", b"4")
    await app.map("m", codec="json").set("b", 5)
    follower = other.map("m")
    await follower.set("c", 1)
    assert await app.codec_of("m") is None
    await app.set_codec("m", "json")
    assert await follower.get("a") == 4
    await app.set_codec("m", "bytes")
    assert await follower.get("a") == b"4"
    with pytest.raises(folkmoot.DecodeError, match="pass codec="):
        await other.map("m", int).get("a")
    await app.set_codec("m", None)
    assert await follower.get("a") == 52


@two_clients
async def test_set_codec_rejects_bad_input(app, other):
    await app.counter("n").add(1)
    cases = ("m", "json", "not exist"), ("n", "json", "is a counter"), ("n", "pickle", "expected")
    for name, codec, message in cases:
        with pytest.raises(folkmoot.UsageError, match=message):
            await app.set_codec(name, codec)


@two_clients
async def test_custom_codec_is_never_followed(app, other):
    await app.map("m", codec=Literals()).set("k", False)
    assert await other.codec_of("m") == "custom"
    [value] = await other.map("m").values()
    with pytest.raises(folkmoot.DecodeError):
        bool(value)
    assert choose_codec("m", "custom").decode(value.data) == b"False"


@two_clients
async def test_only_the_first_write_is_repeated(app, other):
    await app.map("m", codec="json").set("k", 4)
    await other.map("m").set("k", 5)
    traffic = other.client.core.traffic
    traffic.pipeline.take_back = Mock(wraps=traffic.pipeline.take_back)
    before = traffic.asked_by_application
    for number in range(5):
        await other.map("m").set("k", number)
        assert await other.map("m").get("k") == number
    assert traffic.asked_by_application - before == 10
    traffic.pipeline.take_back.assert_not_called()


@two_clients
async def test_concurrent_first_writes_keep_their_order(app, other):
    await app.list("l", codec="json").append(0)
    follower, numbers = other.list("l"), iter(range(1, 60))

    async def append():
        await follower.append(next(numbers))

    async with anyio.create_task_group() as tasks:
        for _ in range(59):
            tasks.start_soon(append)
    assert await app.list("l", codec="json").all() == [*range(60)]


@two_clients
async def test_no_command_overtakes_a_converted_write(app, other):
    await app.map("m", codec="json").set("k", 4)
    follower, held = other.map("m"), await other.lock("l").acquire()
    results = await in_one_tick(
        follower.set("k", 50, fence=held),
        follower.get("k", consistency="sequential"),
        follower.set("gone", 1),
        follower.delete("gone"),
        held.release(),
    )
    assert results[1] == 50
    assert await stored(app, "m") == {"k": b"50"}


@two_clients
async def test_write_that_races_with_the_record_is_never_reordered(app, other):
    first, second = app.map("a", codec="json"), app.map("b", codec="json")
    await in_one_tick(first.set("k", 4), app.map("a").set("k", 50))
    assert await stored(other, "a") == {"k": b"50"}
    results = await in_one_tick(second.set("k", 4), app.map("b").set("k", 50), second.delete("k"))
    assert results[1].applied == "no"
    assert await stored(other, "b") == {}


@two_clients
async def test_first_transaction_compares_in_the_recorded_codec(app, other):
    await app.map("m", codec=StoredCodec("test", "json").raw).set("k", b"[1,2]")
    async with other.transaction() as t:
        t.do(other.map("m").replace, "k", 50, if_value=[1, 2])
    assert await stored(app, "m") == {"k": b"50"}


def test_history_of_converted_writes_is_linearizable(monkeypatch, tmp_path):
    monkeypatch.setenv("FOLKMOOT_HISTORY", str(tmp_path / "history"))
    test_first_write_to_a_map_follows()
    test_write_that_races_with_the_record_is_never_reordered()
    assert not check(read([tmp_path / "history"])).findings


def test_first_write_survives_a_failover():
    async def main(simulation):
        async with folkmoot.open() as app, folkmoot.open() as other:
            await app.list("l", codec="json").append(4)
            await anyio.sleep(2)
            follower = other.list("l")
            simulation.kill_leader()
            with anyio.fail_after(60):
                await in_one_tick(follower.append(50), follower.append(51))
            assert await app.list("l", codec="json").all() == [4, 50, 51]

    simulate(main, seed=1)


def test_member_rejoins_in_the_recorded_codec():
    async def member():
        async with folkmoot.open() as cluster, cluster.group("g").join(50, name="b"):
            await anyio.sleep_forever()

    async def main(simulation):
        async with folkmoot.open() as app, app.group("g", codec="json").join(4, name="a"):
            process = simulation.start(member)
            for _ in range(2):
                await anyio.sleep(25)
                assert await app.group("g", codec="json").members() == {"a": 4, "b": 50}
                simulation.expire_session(process)
            simulation.kill(process)

    simulate(main, seed=1)


def test_unlabelled_bytes_are_identified_or_reported():
    for sample, name in (b"true", "json"), (b"\xc3", "msgpack"), (b"\xc1", "bytes"):
        assert choose_codec("m", None, samples=[b"4", sample, sample]).name == name
    with pytest.raises(AmbiguousCodec, match=r"4 in JSON but 52 in msgpack.*--codec"):
        choose_codec("m", None, samples=[b"4"])
    assert choose_codec("m", "msgpack", explicit="json", samples=[b"4"]).name == "json"
