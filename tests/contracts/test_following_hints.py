"""The code that an error or a warning recommends runs, and does what the user meant."""

import gc
import inspect
import re
import textwrap
import warnings

import pytest

import folkmoot
import folkmoot.sync
from folkmoot.core.diagnostics import usage_hints
from folkmoot.core.diagnostics.usage_hints import corrected
from tests.support.hints import NAMES, SETUPS, program_in_api

pytestmark = [
    pytest.mark.real_time,
    pytest.mark.parametrize("anyio_backend", ["asyncio"]),
    pytest.mark.filterwarnings("ignore:folkmoot.sync blocks:RuntimeWarning"),
]


program = pytest.fixture(program_in_api, name="program", params=["async", "sync"])


@pytest.mark.slow
async def test_every_hint_for_a_with_statement_runs(program):
    followed = 0
    for kind, setup in SETUPS.items():
        refusal = getattr(getattr(program.api, kind), "__enter__", None)
        if refusal and refusal.__code__ is usage_hints._refuse("", "").__code__:
            hint = inspect.getclosurevars(refusal).nonlocals["form"]
            program.names |= {**NAMES, "name": kind}
            await program.run(setup.split(";")[0] if ".lead()" in hint else setup)
            await program.follow(hint)
            followed += 1
    assert followed >= 7


BUSY = "await semaphore.acquire()"


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("kind", "before", "mistake", "expected"),
    [
        ("Map", "", "m.setdefault(key, value)", 7),
        ("Map", "await m.set(key, 1)", "m.setdefault(key, value)", 1),
        ("SortedMap", "", "m.setdefault(key, value)", 7),
        ("Map", "await m.set(key, 1)", "m.put_if_absent(key, value)", None),
        ("Map", "await m.set(key, 1)", "m.set_if_absent(key, value)", None),
        ("Map", "await m.set(key, 1)", "m.incr(key)", 1),
        ("CounterMap", "await counts.add(key)", "counts.incr(key)", 2),
        ("Semaphore", BUSY, "semaphore.available_permits()", 2),
        ("Semaphore", BUSY, "semaphore.locked()", False),
        ("Semaphore", "await semaphore.acquire(3)", "semaphore.locked()", True),
    ],
)
async def test_a_hint_gives_the_intended_result(program, kind, before, mistake, expected):
    await program.run(f"{SETUPS[kind]}\n{before}")
    text = await program.error(mistake)
    result = await program.follow(text.partition(": write `")[2].removesuffix("`"))
    assert (result, type(result)) == (expected, type(expected))


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("mistake", "advice", "remedy"),
    [
        (
            "await cluster.map('m').set('k', 1, px=500)",
            "write ttl=, in seconds",
            "await cluster.map('m').set('k', 1, ttl=0.5)",
        ),
        (
            "await cluster.map('m').set('k', 1, token=5)",
            "write fence=, with the grant itself",
            "async with cluster.lock('l') as held: await cluster.map('m').set('k', 1, fence=held)",
        ),
        (
            "cluster.map('m').view()",
            "m.cached()",
            "async with cluster.map('m').cached() as view: assert len(view) == 0",
        ),
        (
            "cluster.topic('t').consumer('g')",
            "topic.cursor(name)",
            "async with cluster.topic('t').cursor('g'): pass",
        ),
        (
            "await cluster.map('m').set('k', 1, nx=True)",
            "call create()",
            "assert await cluster.map('m').create('k', 1)",
        ),
        (
            "await cluster.map('m').set('k', 1, fence=cluster.lock('l'))",
            "is not a grant: pass what acquire() returns",
            "await cluster.map('m').set('k', 1, fence=await cluster.lock('l').acquire())",
        ),
        ("cluster.map('m', 'json')", "codec='json'", "cluster.map('m', codec='json')"),
        ("cluster.election('e', 'my-id')", "pass a class", "cluster.election('e', str)"),
        (
            "async with cluster.lock(name), cluster.lock(name): pass",
            "cluster.mutex(name, reentrant=True)",
            "with folkmoot.sync.open('memory://') as c:\n"
            " with c.mutex(name, reentrant=True), c.mutex(name, reentrant=True): pass",
        ),
        (
            "folkmoot.open('memory://').mutex(name)",
            "`async with cluster.lock(name):`, or in threads `folkmoot.sync.open().mutex(name)`",
            "async with cluster.lock(name): pass",
        ),
        ("folkmoot.sync.connect", "folkmoot.sync.open(url)", "folkmoot.sync.open('memory://')"),
        ("folkmoot.connect", "folkmoot.open(url)", "folkmoot.open('memory://')"),
    ],
)
async def test_a_wrong_guess_names_a_remedy_that_works(program, mistake, advice, remedy):
    assert advice in await program.error(mistake)
    await program.run(remedy)


async def test_the_remedy_for_a_lower_retention_works(program):
    await program.run("t = cluster.topic('t', count=5); await t.publish(1)")
    with pytest.warns(UserWarning, match=r"to lower it, call configure\(\)"):
        await program.run("low = cluster.topic('t', count=2)")
    await program.run("await low.configure(count=2); found = await t.settings()")
    assert program.names["found"]["count"] == 2


async def test_only_misspellings_are_corrected():
    known = ["codec", "ttl", "lock", "set", "timeout"]
    guesses = ["model", "reset", "tll", "lcok", "timeout_s"]
    assert [corrected(one, known) for one in guesses] == ["", "", "ttl", "lock", "timeout"]


async def test_repr_of_a_lease_shows_its_state(program):
    await program.run("lease = await cluster.lease(600, label='job')")
    assert re.fullmatch(r"<Lease \d+ 'job', \d{3}\.\d s left>", repr(program.names["lease"]))
    await program.run("await lease.revoke()")
    assert re.fullmatch(r"<Lease \d+ 'job', ended: .*revoked>", repr(program.names["lease"]))


@pytest.mark.slow
async def test_the_example_in_the_package_help_runs(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    exec(textwrap.dedent("\n".join(folkmoot.__doc__.split("\n\n")[1:3])), {})
    assert capsys.readouterr().out == "1\n"


async def test_dir_of_a_cluster_omits_internal_methods(program):
    names = set(dir(program.names["cluster"]))
    assert {"lock", "close"} <= names
    assert not names & {"again", "run", "make", "clean_up", "session"}


@pytest.mark.parametrize("guess", ["purge", "clear"])
async def test_the_hint_for_emptying_a_queue_empties_it(program, guess):
    await program.run(SETUPS["Queue"])
    await program.run("for how in {'delay': 600}, *[{'key': 'k'}] * 2: await queue.put(1, **how)")
    text = await program.error(f"queue.{guess}()")
    await program.follow(text.partition(": write `")[2].removesuffix("`"))
    await program.run("left = await queue.status()")
    left = program.names["left"]
    assert (left.ready, left.blocked, left.delayed) == (0, 0, 0)


JOIN = "cluster.group('g').join(1, name='ann')"
LEASED_JOIN = "cluster.group('g').join(1, name='ann', lease=lease)"
REGISTER = "cluster.registry('r').register('api', 'a:1')"
LEASED_REGISTER = "cluster.registry('r').register('api', 'a:1', lease=lease)"
LOCKS = "cluster.locks('a', 'b')"
CALLS = [JOIN, LEASED_JOIN, REGISTER, LEASED_REGISTER, LOCKS]


async def warnings_of(program, code):
    await program.run("lease = await cluster.lease(600)")
    with warnings.catch_warnings(record=True, action="always") as caught:
        await program.run(code)
        await program.run("await cluster.close()")
        gc.collect(1)
    return [one for one in caught if "never entered" in str(one.message)]


@pytest.mark.parametrize("mistake", CALLS)
@pytest.mark.heavy
async def test_a_call_without_with_warns_once_at_its_line(program, mistake):
    [warning] = await warnings_of(program, mistake)
    statement = "async with" if program.api is folkmoot else "with"
    assert f"write `{statement}`" in str(warning.message)
    assert (warning.category, warning.filename) == (RuntimeWarning, "hint")


@pytest.mark.parametrize(
    "code",
    [
        *[f"async with {call}: pass" for call in CALLS],
        *[f"await {call}.obtain()" for call in CALLS[:4]],
        f"for grant in (await {LOCKS}.obtain()).values(): await grant.release()",
        f"await {JOIN}.leave()",
        f"await {LEASED_REGISTER}.leave()",
        f"{LEASED_REGISTER}.name",
        f"async with {LEASED_REGISTER}: await {LEASED_REGISTER}.set_healthy(False)",
        f"async with {LEASED_JOIN}: await {LEASED_JOIN}.update(2)",
        f"async with {LEASED_JOIN}: await {LEASED_JOIN}.send('hello')",
        f"async with {LEASED_JOIN}, {LEASED_JOIN}.messages(): pass",
        "async with cluster.transaction() as t: t.do(cluster.counter('n').add, 1)",
    ],
)
@pytest.mark.heavy
async def test_a_correct_program_gets_no_warning(program, code):
    assert await warnings_of(program, code) == []


@pytest.mark.parametrize(
    ("call", "use"),
    [
        (JOIN, "async with it: pass"),
        (LOCKS, "async with it: pass"),
        (LOCKS, "with it: pass"),
        (LEASED_JOIN, "await it.update(2)"),
        ("None", "cluster.locks()"),
    ],
)
@pytest.mark.heavy
async def test_an_error_is_not_followed_by_a_warning(program, call, use):
    program.names["raises"] = pytest.raises
    code = f"it = {call}\nawait cluster.close()\nwith raises(folkmoot.FolkmootError):\n {use}"
    assert await warnings_of(program, f"{code}\ndel it") == []


@pytest.mark.parametrize("program", ["async"], indirect=True)
@pytest.mark.parametrize("call", [f"{JOIN}.obtain()", f"{JOIN}.leave()", f"{LOCKS}.obtain()"])
async def test_a_call_that_never_starts_is_still_a_use(program, call):
    assert await warnings_of(program, f"{call}.close()") == []


async def test_hold_as_a_decorator_names_exclusive(program):
    code = "try: cluster.lock('l').hold()(print)\nexcept TypeError: pass"
    [warning] = await warnings_of(program, code)
    assert "@cluster.exclusive(name)" in str(warning.message)


@pytest.mark.heavy
async def test_every_method_refuses_an_unknown_option(program):
    samples = {**NAMES, "keys": ["k"], "prefix": "k", "at": 0, "n": 1, "expected": 0, "size": 1}
    samples |= {"if_value": 7, "if_version": 1, "service": "api", "count": 1}
    wrong, tried = [], 0
    for kind, setup in SETUPS.items():
        program.names |= {**NAMES, "name": kind}
        await program.run(f"it = {setup}")
        for method, function in inspect.getmembers(getattr(folkmoot, kind), inspect.isfunction):
            parameters = inspect.signature(function).parameters
            if method[0] == "_" or "Unpack" not in str(parameters.get("options")):
                continue
            required = [name for name, one in parameters.items() if one.default is one.empty][1:-1]
            program.names["given"] = {name: samples.get(name, 1) for name in required}
            if (kind, method) == ("List", "extend"):
                program.names["given"] = {"values": [7]}
            text = await program.error(f"await it.{method}(**given, nonsense=1)")
            if "nonsense=" in text:  # a counter map rejects `settings()` for another reason
                wrong += [] if "takes no nonsense=" in text else [text]
                tried += 1
    assert tried > 150
    assert wrong == []
