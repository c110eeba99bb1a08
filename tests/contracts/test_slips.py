"""What a program is told that uses the library wrongly: what to write instead."""

from __future__ import annotations

import ast
import asyncio
import inspect
from functools import partial
from typing import Any

import pytest

import folkmoot
import folkmoot.sync

SLIPS = [
    ("await folkmoot.open('memory://').map('m').get('k')", "`await cluster.start()`"),
    ("c.counter('n', bounds=5)", "(lowest, highest)"),
    ("c.resource('counter', 'n')", "must be a Machine class"),
    ("await c.delete(c.map('m'))", "a resource's name is <Map 'm'"),
    (
        "folkmoot.open('memory://', config={})",
        "write config=folkmoot.ClientConfig.from_environment(...)",
    ),
    ("folkmoot.open('memory://', machines=[5])", "give their classes, machines=[MyMachine]"),
    ("async with c: pass", "was already started: call folkmoot.open()"),
    ("folkmoot.NodeConfig(node_id='1')", "node_id is '1': it must be a positive integer"),
    ("folkmoot.open('memory://', name=5)", "ClientConfig.name is 5: expected a string"),
    ("folkmoot.NodeConfig(members=('a:1',))", "write folkmoot.Member(...) for each"),
    ("with c.lock('l'): pass", "`async with lock:`"),
    ("with c.lock('l').hold(): pass", "`async with ... as held:`"),
    ("c.lock('l').locked()", "`(await lock.describe()).holder`"),
    ("await c.lock('l').release(5)", "5 is not a grant of <Lock 'l'>"),
    ("await c.lock('l').acquire(timeout='5')", "timeout='5': expected a number of seconds"),
    (
        "await c.lock('extended').extend(await c.lock('extended').acquire(), None)",
        "seconds above zero",
    ),
    ("await c.lock('l').acquire(timeout=float('inf'))", "None means no limit"),
    ("async with c.election('e'): pass", "`async with election.lead() as term:`"),
    ("await c.election('e').run(5)", "run(job), not run(job())"),
    ("await c.election('e').run(lambda term: 5)", "returned 5: run() needs `async def`"),
    ("await c.election('e').evict('host')", "candidate='host': expected a 64-bit integer"),
    (
        "await c.election('e').lead(priority=1.5).__aenter__()",
        "priority=1.5: expected a 64-bit integer",
    ),
    ("c.map('m').update({'k': 1})", "`await m.set_many(values)`"),
    ("c.map('m').setdefault('k', 1)", "`await m.create(key, value)`"),
    ("await c.map('m').put('k', 1)", "`await m.set(key, value)  # "),
    ("await c.map('m').set('k', 1, ex=5)", "no ex=: where a method has this option, write ttl="),
    ("await c.map('m').set('k', 1, deadline=5)", "only this call (a key expires with ttl="),
    ("await c.queue('q').put(1, deadline=5)", "to limit only this call"),
    (
        "await c.tree('z').set('/a', 1, version=3)",
        "write if_version=",
    ),
    ("await c.map('m').set('k', 1, tll=5)", "takes no tll="),
    ("await c.map('m').keys(limt=5)", "takes no limt="),
    ("await c.map('m').set('k', 1, ttl='5')", "ttl='5': expected a number of seconds"),
    ("await c.map('m').set('k', 1, timeout='5')", "timeout='5': expected a number of seconds"),
    ("await c.map('m').set('k', 1, fence=5)", "fence=5: give the grant itself"),
    ("await c.map('m').set('k', {1})", "to store other types, pass type= or codec="),
    ("await c.client.resource('m', 'map').command(5)", "called by its name, a text, not by 5"),
    ("await c.client.resource('m', 'map').query(b'get', 'k')", "not by b'get'"),
    (
        "c.client.resource('m2', 'map', '1')",
        "type_version='1': expected a 64-bit integer of at least 1",
    ),
    ("c.client.resource('m2', folkmoot.Map)", "pass the type's name as a string"),
    ("await c.map('m').get_many('abc')", "give a list of keys"),
    (
        "await c.map('m').get('k', at_least='3')",
        "at_least='3': expected a 64-bit integer of at least 0",
    ),
    ("c.map('m').watch(buffer='x')", "buffer='x': expected a 64-bit integer of at least 1"),
    ("await c.counter('n').incr()", "`await counter.add(1)`"),
    ("await c.counter('n').add(1 << 70)", "expected a 64-bit integer"),
    ("c.topic('t').subscribe(since='0')", "since='0': expected a 64-bit integer of at least 0"),
    ("c.topic('t').cursor(5)", "a cursor needs a name, not 5"),
]


THREADS = [
    ("c.lock('l').locked()", "`lock.describe().holder`"),
    ("c.lock('l').held", "`with lock as held:` and `held.held`"),
    ("c.map('m').set('k', 1, ex=5)", "no ex=: where a method has this option, write ttl="),
    ("next(c.map('m').watch())", "enter it first, with `with ... as items:`"),
    ("with c.election('e'): pass", "`with election.lead() as term:`"),
    ("c.counter('n').incr()", "`counter.add(1)`"),
    ("import pickle; pickle.dumps(c.lock('l').acquire())", "send its `fence`"),
]


@pytest.mark.parametrize("anyio_backend", ["asyncio"])
@pytest.mark.filterwarnings("ignore:folkmoot.sync blocks:RuntimeWarning")
@pytest.mark.filterwarnings("ignore:.*was never entered:RuntimeWarning")
@pytest.mark.real_time
async def test_threads_are_told_in_their_own_words() -> None:
    with folkmoot.sync.open("memory://") as cluster:
        answers = {slip: await told(slip, cluster) for slip, _ in THREADS}
        assert [(slip, answers[slip]) for slip, form in THREADS if form not in answers[slip]] == []


async def test_errors_for_common_mistakes_show_the_correct_call() -> None:
    async with folkmoot.open("memory://") as cluster:
        await cluster.wait_ready()
        session = cluster.client.session_id
        answers = {slip: await told(slip, cluster) for slip, _ in SLIPS}
        assert [(slip, answers[slip]) for slip, form in SLIPS if form not in answers[slip]] == []
        await cluster.map("m").set("behind all of them", 1)
        assert await cluster.map("m").keys() == ["behind all of them"], "nothing else was sent"
        assert cluster.client.session_id == session, "no slip costs the session"


async def told(slip: str, cluster: Any) -> str:
    code = compile(slip, "slip", "exec", flags=ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
    try:
        answer = eval(code, {"c": cluster, "folkmoot": folkmoot})
        if inspect.iscoroutine(answer):
            await answer
    except (folkmoot.UsageError, AttributeError) as error:
        return str(error)
    return "nothing"


def test_an_unrelated_attribute_error_is_unchanged() -> None:
    cluster = folkmoot.open("memory://")
    with pytest.raises(AttributeError, match=r"no attribute 'nonsense'$") as caught:
        cluster.nonsense  # type: ignore[attr-defined]  # noqa: B018
    assert (caught.value.name, caught.value.obj) == ("nonsense", cluster), "for suggestions"


@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_leaving_a_block_in_another_task_names_pytest_asyncio_as_a_cause() -> None:
    """Reproduces fixtures of pytest-asyncio that ended with a cancel scope that nobody had made."""
    cluster = folkmoot.open("memory://")
    await asyncio.create_task(cluster.__aenter__())
    for entered in (
        cluster.lock("a"),
        cluster.lock("b").hold(),
        cluster.election("e").lead(),
    ):
        await asyncio.create_task(entered.__aenter__())
        with pytest.raises(
            folkmoot.UsageError, match="left in another: fixtures of pytest-asyncio"
        ):
            await entered.__aexit__(None, None, None)
    await cluster.close()


def test_a_blocking_wait_any_explains_why_it_takes_no_lease():
    with folkmoot.sync.open("memory://") as c, pytest.raises(folkmoot.UsageError, match="wait_any"):
        c.wait_any(partial(c.lock("l").acquire, lease=c.lease(60)))


async def test_the_limit_on_owned_entries_names_the_resource(monkeypatch):
    monkeypatch.setattr("folkmoot.primitives.maps.map_machine.OWNED_MAX", 1)
    async with folkmoot.open("memory://") as c:
        await c.multi_map("rooms").put("k", 1, owned=True)
        with pytest.raises(folkmoot.LimitExceeded, match=r"'rooms'.*ttl="):
            await c.multi_map("rooms").put("k", 2, owned=True)
