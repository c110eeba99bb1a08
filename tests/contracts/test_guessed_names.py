"""A method name from another library gets its counterpart, and never a destructive suggestion."""

import contextlib
import copy
import inspect
import io
import pickle  # noqa: TID251 - pools pickle the errors of their workers
import re
import sys
import traceback
from pathlib import Path
from typing import Protocol, runtime_checkable
from unittest import mock

import pytest

import folkmoot
import folkmoot.sync
from folkmoot.core.diagnostics.guessed_names import CLIENT_GUESSES, GUESSES
from tests.support.hints import NAMES, SETUPS, program_in_api

pytestmark = [
    pytest.mark.real_time,
    pytest.mark.parametrize("anyio_backend", ["asyncio"]),
    pytest.mark.filterwarnings("ignore:folkmoot.sync blocks:RuntimeWarning"),
]

RECEIVERS = {
    **SETUPS,
    "Cluster": "cluster = cluster",
    "Lease": "lease = await cluster.lease(60)",
    "Message": SETUPS["Topic"],
    "Mutex": "mutex = cluster.mutex(name)",
    "Schedule": "schedule = cluster.schedule(name, every=60)",
    "Transaction": "t = cluster.transaction()",
    "Worker": "worker = cluster.queue(name).worker(function)",
}
"""The code that creates an object of each class that has a table."""
PREPARATIONS = {
    r"cluster\.close": "cluster = api.open('memory://')",
    r"cluster\.start": "cluster = api.open('memory://'); opened.append(cluster)",
    r"\blease[._)]": "lease = await cluster.lease(60); lease_id = lease.id",
    r"items\.(pop|remove)": "await cluster.list(name).append(value)",
    r"lock\.(release|extend)": "held = await lock.acquire(ttl=30)",
    r"^mutex\.grant": "mutex.acquire()",
    r"queue\.(get|take|discard)": "job = await cluster.queue(name).put(value)",
    r"wait_for|as_dict": "await cluster.map(name).set(key, value)",
    r"worker\.wait": "await worker.start(); await worker.close()",
    r"\)\.delete|\)\.check": "version = await cluster.map(name).set(key, value)",
}
"""The code to run before a hint that matches the pattern."""
MORE_NAMES = {"keys": ["k"], "prefix": "k", "start": "a", "stop": "z"}


program = pytest.fixture(program_in_api, name="program", params=["async", "sync"])


def guesses_of(kind):
    tables = [table for (owner, _), table in CLIENT_GUESSES.items() if kind in (owner, "Cluster")]
    return [name for table in [GUESSES[kind], *tables] for row in table for name in row.split()]


def error_of(receiver, guess):
    with pytest.raises(AttributeError) as caught:
        getattr(receiver, guess)
    return caught.value


def hint_of(receiver, guess):
    return str(error_of(receiver, guess)).partition(": write `")[2].removesuffix("`")


def suggestions(error):
    """Return the names that the interpreter and the `traceback` module suggest for an error."""
    with contextlib.redirect_stderr(io.StringIO()) as shown:
        sys.__excepthook__(type(error), error.with_traceback(None), None)
    text = shown.getvalue() + "".join(traceback.format_exception_only(error))
    return set(re.findall(r"Did you mean:? '\.?(\w+)'", text))


def blank(kind):
    return object.__new__(kind)


def classes_of(api):
    return {kind: getattr(api, kind) for kind in GUESSES if kind in api.__all__}


def test_no_name_is_in_two_rows(anyio_backend):
    for kind in GUESSES:
        assert len(set(guesses_of(kind))) == len(guesses_of(kind)), kind


@pytest.mark.slow
async def test_the_hint_for_every_guess_runs(program):
    async def async_function(value):
        return 1

    function = async_function if program.api is folkmoot else lambda value: 1
    cluster, opened, followed = program.names["cluster"], [], set()
    for title, kind in classes_of(program.api).items():
        missing = [name for name in guesses_of(title) if not hasattr(kind, name)]
        for number, hint in enumerate({hint_of(blank(kind), name) for name in missing}):
            assert hint, title
            assert program.api is folkmoot or not re.search("await |async ", hint)
            program.names |= {**NAMES, **MORE_NAMES, "cluster": cluster, "opened": opened}
            program.names |= {"name": f"{title}-{number}", "api": program.api, "values": {"k": 7}}
            program.names["function"] = (lambda _: 1) if ".modify(" in hint else function
            if title == "List":
                program.names["values"] = [7]
            await program.run(RECEIVERS[title])
            for pattern, code in PREPARATIONS.items():
                if re.search(pattern, hint):
                    await program.run(code)
            for alternative in re.split("` or `|`, or in threads `", hint):
                if title == "ReadWriteLock":
                    await program.run("lock = cluster.read_write_lock(name := name + '+')")
                if alternative.startswith("t.do("):
                    await program.run(f"async with t: {alternative}")
                elif not alternative.startswith("folkmoot.sync.open()"):
                    await program.follow(alternative)
            followed.add(title)
    await program.run("for one in opened: await one.close()")
    assert followed >= {title for title, table in GUESSES.items() if table} - {"Message", "Mutex"}


@pytest.mark.heavy
async def test_python_adds_no_suggestion_to_a_hint(program):
    for title, kind in classes_of(program.api).items():
        for guess in guesses_of(title):
            if not hasattr(kind, guess):
                assert suggestions(error_of(blank(kind), guess)) == set(), (title, guess)


MOVING = {
    **dict.fromkeys(["r", "etcd", "zk"], ("Cluster",)),
    "lock": ("Lock", "Mutex"),
    "lease": ("Lease",),
    "election": ("Election",),
    "event": ("Latch",),
    "t": ("Transaction",),
    "pubsub": ("Topic",),
    **dict.fromkeys(["etcd3", "redis", "redbeat", "stat"], ()),  # modules, and a result
}
"""The classes that replace each object that the migration pages call."""


def test_every_method_in_the_migration_tables_exists_or_has_a_hint(anyio_backend):
    pages = (Path(__file__).parents[2] / "docs" / "moving").glob("*.md")
    cells = [cell for page in pages for cell in re.findall(r"(?m)^\|(.*?)\|", page.read_text())]
    calls = {call for cell in cells for call in re.findall(r'(?<![\w".])(\w+)\.(\w+)', cell)}
    unanswered = [
        (api.__name__, title, name)
        for api in (folkmoot, folkmoot.sync)
        for receiver, name in calls
        if not name.isdigit()
        for title in MOVING[receiver]
        if (kind := classes_of(api).get(title))
        and not (hasattr(kind, name) or hint_of(blank(kind), name))
    ]
    assert len(calls) > 50
    assert unanswered == []


@pytest.mark.parametrize(("guess", "meant"), [("entrie", "entries"), ("getmany", "get_many")])
async def test_a_misspelled_read_still_gets_a_suggestion(program, guess, meant):
    assert suggestions(error_of(program.names["cluster"].map("m"), guess)) == {meant}


@pytest.mark.parametrize(
    ("kind", "guess"),
    [("Map", "get_prefix"), ("Map", "sets"), ("Map", "nonsense"), ("List", "lpop")],
)
async def test_a_guessed_name_is_as_absent_as_any_other(program, kind, guess):
    await program.run(f"it = {SETUPS[kind]}")
    it = program.names["it"]
    protocol = runtime_checkable(type(Protocol)("Has", (Protocol,), {guess: lambda self: None}))
    mocks = mock.Mock(spec=it), mock.create_autospec(type(it), instance=True)
    for one in it, type(it), copy.copy(it), *mocks:
        assert not hasattr(one, guess)
        assert getattr(one, guess, 5) == 5
        assert guess not in dir(one)
        assert not isinstance(one, protocol)
    assert guess not in dict(inspect.getmembers(it))
    with pytest.raises(AttributeError, match="does not have"), mock.patch.object(it, guess):
        pass
    for patched in it, type(it):
        with mock.patch.object(patched, guess, 5, create=True):
            assert getattr(it, guess) == 5

    error = error_of(it, guess)
    assert error.name == guess
    for copied in copy.copy(error), pickle.loads(pickle.dumps(error)):
        assert (type(copied), copied.args) == (AttributeError, error.args)
    assert traceback.format_exception_only(error)[0].startswith("AttributeError: ")


class Fallback:
    def __getattr__(self, name):
        if name == "lpop":
            return "own"
        raise AttributeError(f"no {name} in the fallback")


class Method:
    lpop = "own"


@pytest.mark.parametrize("api", [folkmoot, folkmoot.sync], ids=["async", "sync"])
class TestSubclass:
    @pytest.mark.parametrize("mixin", [Fallback, Method])
    @pytest.mark.parametrize("order", [1, -1], ids=["mixin last", "mixin first"])
    def test_a_mixin_can_provide_a_guessed_name(self, api, mixin, order, anyio_backend):
        it = blank(type("Own", (api.List, mixin)[::order], {}))
        assert it.lpop == "own"
        assert ("in the fallback" in str(error_of(it, "rpop"))) == (mixin is Fallback)

    def test_a_guessed_name_can_be_assigned_and_deleted(self, api, anyio_backend):
        it = blank(type("Own", (api.Map,), {}))
        it.ttl = 5
        assert it.ttl == 5
        del it.ttl
        assert "m.entry(key)" in hint_of(it, "ttl")

    @pytest.mark.parametrize("name", ["subject", "peek"], ids=["new name", "guessed name"])
    def test_the_error_inside_a_property_shows(self, api, name, anyio_backend):
        it = blank(type("Own", (api.Queue,), {name: property(lambda self: self.mistyped)}))
        assert error_of(it, name).name == "mistyped"


async def test_a_custom_proxy_keeps_its_own_members_of_those_names(program):
    class Stack(folkmoot.List, Fallback):
        def __init__(self, resource):
            super().__init__(resource)
            self.llen = 5

        async def rpush(self, value):
            return await self.append(value)

    program.names |= {"Stack": Stack, "machine": folkmoot.primitives.data.list.ListMachine}
    await program.run("it = Stack(cluster.resource(machine, name)); size = await it.rpush(1)")
    it = program.names["it"]
    assert (program.names["size"], it.llen, it.lpop) == (1, 5, "own")
