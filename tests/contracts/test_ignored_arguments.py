"""An argument takes effect or is refused, and a result is complete or shows that it is not."""

import ast
import copy
import gc
import inspect
from contextlib import AsyncExitStack, suppress

import pytest

import folkmoot
import folkmoot.sync
from folkmoot.client.client import Client
from folkmoot.core.config import LimitsConfig
from folkmoot.sync.runtime import log_thread
from folkmoot.testing import check_machine
from tests.support.asyncio_only import anyio_backend  # noqa: F401

# A program, words of its error, an x that is accepted, and an x that is refused.
# fmt: off
CASES = [
    ("await c.queue('q').discard(*x)", "all dead letters", [], [None]),
    ("await c.election('e').resign(*x)", "omit the argument", [], [None]),
    ("await c.lock('l').break_lock(**x)", "omit the argument", {}, {"token": None}),
    ("async with c.topic('t').cursor('c') as r: await r.acknowledge(0, *x)", "omit", [], [None]),
    ("await c.map('m').set('k', 1, if_version=x)", "0 to require", 0, None),
    ("await c.map('m').delete('k', if_version=x)", "0 to require", 0, None),
    ("await c.map('m').touch('k', 5, if_version=x)", "0 to require", 0, None),
    ("await c.value('v').set(1, if_version=x)", "0 to require", 0, None),
    ("await c.value('v').delete(if_version=x)", "0 to require", 0, None),
    ("await c.tree('t').set('/a', 1, **x)", "omit the argument", {}, {"if_version": None}),
    ("await c.tree('t').delete('/a', **x)", "omit the argument", {}, {"if_version": None}),
    ("await c.tree('t').items(x)", "path None", "", None),
    ("await c.tree('t').children(x)", "path None", "", None),
    ("c.tree('t').watch(x)", "path None", "", None),
    ("c.map('m').watch(prefix=x)", "omit the argument", "", None),
    ("c.map('m').cached(prefix=x)", "omit the argument", "", None),
    ("c.set('s').watch(prefix=x)", "omit the argument", "", None),
    ("c.registry('r').watch(x)", "service None", "", None),
    ("await c.map('m').touch('k', *x)", "pass ttl=None", [None], []),
    ("await c.set('s').touch('k', **x)", "pass ttl=None", {"expires_at": None}, {}),
    ("await c.multi_map('m').touch('k', 1, *x)", "pass ttl=None", [5], []),
    ("c.exclusive(x, key='{job}')", "braces", "l", "l/{job}"),
    ("c.exclusive('l', skip=True, timeout=x)", "never waits", 0, 5),
    ("async with (s := c.semaphore('s', permits=3)).hold(2) as g: await s.keep(g, x)",
     "acquire the other", 2, 3),
    ("folkmoot.open(x, tls=tmp)", "omit them", "folkmoot://127.0.0.1:1", "shared://./d"),
    ("folkmoot.open(x, tls=tmp)", "omit them", "memory://", "./d"),
    ("c.hand_over(within=x)", "600 seconds", 600, 601),
]
# fmt: on


@pytest.mark.parametrize(("program", "words", "accepted", "refused"), CASES)
async def test_an_argument_that_would_be_ignored_is_refused(
    program, words, accepted, refused, caplog, tmp_path
):
    async def run(x):
        code = compile(program, "case", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
        result = eval(code, {**globals(), "c": cluster, "tmp": tmp_path, "x": x})
        if inspect.iscoroutine(result):
            await result

    async with folkmoot.open("memory://") as cluster:
        with pytest.raises(folkmoot.UsageError, match=words):
            await run(refused)
        await run(accepted)
    assert not caplog.messages


def test_the_blocking_api_refuses_a_missing_version_also_on_its_direct_path():
    with folkmoot.sync.open("memory://") as cluster:
        seats = cluster.map("seats")
        for _ in range(50):
            seats.set("12A", "first")
            with pytest.raises(folkmoot.UsageError, match="if_version=None"):
                seats.set("12A", "second", if_version=None)
        with pytest.raises(folkmoot.UsageError, match="if_version=None"):  # noqa: SIM117
            with cluster.transaction() as t:
                t.do(seats.set, "12A", "second", if_version=None)
        assert seats.get("12A") == "first"


def test_a_cluster_accepts_the_options_of_a_directory(caplog):
    folkmoot.open("folkmoot://127.0.0.1:1", session_lifetime="process")
    assert not caplog.messages


async def test_a_fence_is_checked_for_a_cached_id():
    async with folkmoot.open("memory://") as cluster:
        ids = cluster.id_generator("ids", block=100)
        async with cluster.lock("l") as held:
            assert [await ids.next(fence=held) for _ in range(2)] == [1, 2]
            fence = held.fence
        with pytest.raises(folkmoot.Fenced):
            await ids.next(fence=fence)


async def test_the_copy_of_an_id_generator_reserves_its_own_ids():
    async with folkmoot.open("memory://") as cluster:
        ids = cluster.id_generator("ids", block=100)
        await ids.next()
        assert (await copy.copy(ids).next(), await ids.next()) == (101, 2)


def test_an_embedded_cluster_cannot_be_copied():
    with folkmoot.sync.open("memory://") as cluster, cluster.lock("l") as held:
        with pytest.raises(folkmoot.UsageError, match="is in this process"):
            copy.copy(cluster)
        gc.collect()
        cluster.map("m").set("k", 1, fence=held)


async def test_all_subscribers_are_listed(monkeypatch):
    for module in "topic", "topic_machine":
        monkeypatch.setattr(f"folkmoot.primitives.messaging.{module}.LISTED_MAX", 2)
    async with folkmoot.Node(folkmoot.NodeConfig()) as node, AsyncExitStack() as stack:
        for count in range(1, 6):
            client = Client()
            client.use([node.client_address], node.transport)
            await stack.enter_async_context(client)
            topic = folkmoot.Topic(client.resource("t", "topic"))
            await stack.enter_async_context(topic.subscribe())
            assert len({*await topic.subscribers()}) == count


async def test_candidates_are_listed_whole_or_not_at_all():
    async with folkmoot.open("memory://") as cluster:
        election, value = cluster.election("e"), bytes(200_000)
        for _ in range(4):
            lease = await cluster.lease(60)
            with suppress(folkmoot.OperationTimeout):
                await election.acquire(value=value, lease=lease, keep_place=True, timeout=0)
        with pytest.raises(folkmoot.LimitExceeded, match="3 candidates"):
            await election.candidates()
        assert (await election.describe()).waiting == 3


async def test_a_slow_reader_of_states_learns_what_it_has_missed(monkeypatch):
    monkeypatch.setattr("folkmoot.client.observers.STATES_MAX", 1)
    cluster = folkmoot.open("memory://")
    async with cluster.states() as states:
        async with cluster:
            await cluster.wait_ready()
        last = await anext(states)
    assert (last.state, last.missed > 0) == (folkmoot.ConnectionState.CLOSED, True)


async def test_a_shortened_session_timeout_is_reported(caplog):
    settings = folkmoot.NodeConfig(limits=LimitsConfig(session_timeout_max_s=60))
    client = Client(config=folkmoot.ClientConfig(session_timeout_s=61))
    async with folkmoot.Node(settings) as node:
        client.use([node.client_address], node.transport)
        async with client:
            await client.wait_ready()
    assert caplog.text.count("session_timeout_s=61 with 60") == 1


class Empty(folkmoot.Machine):
    type_name = "test.empty"

    @folkmoot.command
    def draft(self, context: folkmoot.Context) -> None:
        """A command with a hook's name is no mistake."""

    def snapshot(self):
        return None

    def restore(self, data):
        pass


def hook(**members):
    check_machine(type("Hooked", (Empty,), members), lambda *_: [("draft", [])], steps=1)


def test_a_hook_that_servers_would_ignore_fails_the_check():
    hook(stored_bytes=property(lambda self: 0), watches_of=lambda self, session: 0)
    for members in {"stored_bytes": lambda self: 0}, {"watches_of": lambda self: 0}:
        with pytest.raises(AssertionError, match="does not have the form of that hook"):
            hook(**members)


def test_dropped_log_records_are_reported(caplog, monkeypatch):
    class Stuck(log_thread.LogForwarder):
        before_fork = None

    monkeypatch.setattr(log_thread, "WAITING_MAX", 0)
    forwarder = Stuck(None, lambda: True)
    for _ in range(3):
        forwarder.filter(None)
    assert forwarder._waiting.qsize() == 1
    forwarder._run_next()
    assert "records were dropped" in caplog.text
