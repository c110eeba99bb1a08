"""A stopped block is cancelled once on asyncio, and stops even without anyio's private names."""

import asyncio
import concurrent.futures
import sys
from contextlib import ExitStack, suppress
from functools import wraps
from unittest import mock

import anyio
import pytest

from folkmoot.runtime import loggers
from folkmoot.runtime.backend import STOPPING
from folkmoot.runtime.cancellation import anyio_scopes, block_scope, shelter
from folkmoot.runtime.cancellation.block_scope import BlockScope
from folkmoot.testing.virtual_time import VirtualLoop
from tests.support.processes import run_python

NO_CLEANUP = "stopped code gets no time for cleanup"


@pytest.fixture(autouse=True)
def every_stop_ends():
    earlier = set(STOPPING)
    yield
    assert STOPPING.keys() <= earlier


@pytest.fixture
def anyio_backend():
    return "asyncio"


def in_virtual_time(test):
    @wraps(test)
    def run(**arguments):
        with asyncio.Runner(loop_factory=VirtualLoop) as runner:
            runner.run(test(**arguments))

    return run


def block(**times):
    """Return a scope whose methods are called at the given times."""
    scope = BlockScope(anyio.CancelScope())
    for method, at in times.items():
        asyncio.get_running_loop().call_at(at, getattr(scope, method))
    return scope


async def work(cleanup_s=2):
    try:
        await asyncio.sleep(100)
    finally:
        await asyncio.sleep(cleanup_s)


async def cleans_up():
    with block(stop=1):
        await work()


async def hangs_in_cleanup():
    with block(stop=1):
        await work(100)


async def is_lost():
    with block(cancel=1):
        await work()


async def is_lost_in_cleanup():
    with block(stop=1, cancel=2):
        await work()


async def has_a_shield():
    with block(stop=1):
        with anyio.CancelScope(shield=True):
            await asyncio.sleep(2)
        await work()


async def has_a_timeout_in_cleanup():
    with block(stop=1):
        try:
            await work(0)
        finally:
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(asyncio.sleep(100), 1)
            with anyio.move_on_after(1):
                await asyncio.sleep(100)


async def has_a_task_group():
    with block(stop=1):
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(work())


async def with_a_child(function):
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(anyio.sleep_forever)
        await function()


async def cleans_up_beside_a_child():
    with block(stop=1):
        await with_a_child(work)


async def has_nested_anyio_groups():
    with block(stop=1):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(with_a_child, anyio.sleep_forever)
        pytest.fail("the group absorbed the cancellation")


async def shielded_sleep(seconds):
    with anyio.CancelScope(shield=True):
        await asyncio.sleep(seconds)


async def polls_between_shields():
    with block(stop=0.9):
        try:
            while True:
                await anyio.lowlevel.checkpoint_if_cancelled()
                await shielded_sleep(0.5)
        finally:
            await anyio.Lock().acquire()  # this asks too, and must not see the stop again
            await asyncio.sleep(2)


async def polls_in_an_unknown_way():
    with mock.patch.object(anyio_scopes, "_QUESTIONS", ()):
        await polls_between_shields()


async def reads_its_deadline():
    scope = block(stop=0.9)
    with scope:
        while anyio.current_effective_deadline() > 0:
            await shielded_sleep(0.5)
        assert scope.may_have_been_interrupted


async def is_unshielded_by_another_task():
    async def unshield():
        await asyncio.sleep(2)
        scope.shield = False

    task = asyncio.create_task(unshield())
    with block(stop=1), anyio.CancelScope(shield=True) as scope:
        await work()
    await task


async def has_a_replaced_task_class():
    with mock.patch("asyncio.Task", asyncio.tasks._PyTask):  # as nest_asyncio does
        await cleans_up()


async def is_in_many_blocks():
    with ExitStack() as stack:
        stack.enter_context(block(cancel=1))
        for _ in range(600):
            stack.enter_context(block())
        await work()


async def is_in_a_cancelled_scope():
    with anyio.move_on_after(2), block(stop=1):
        await work()


async def is_in_a_lost_block():
    with block(cancel=2), block(stop=1):
        await work()


async def is_in_a_timeout():
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(2):
            await cleans_up()


async def has_a_replaced_cancel():
    task = asyncio.current_task()
    task.cancel = lambda msg=None: type(task).cancel(task, msg)
    await cleans_up()
    del task.cancel


ENDS_AT = {
    cleans_up: 3,
    hangs_in_cleanup: 6,
    is_lost: 1,
    is_lost_in_cleanup: 2,
    has_a_shield: 4,
    has_a_timeout_in_cleanup: 3,
    has_a_task_group: 3,
    cleans_up_beside_a_child: 3,
    has_nested_anyio_groups: 1,
    polls_between_shields: 3,
    polls_in_an_unknown_way: 6,
    reads_its_deadline: 1,
    is_unshielded_by_another_task: 4,
    has_a_replaced_task_class: 3,
    is_in_many_blocks: 1,
    is_in_a_cancelled_scope: 2,
    is_in_a_lost_block: 2,
    is_in_a_timeout: 2,
    has_a_replaced_cancel: 3,
}


def check_end(at):
    assert anyio.current_time() == pytest.approx(at, abs=0.06)
    assert asyncio.current_task().cancelling() == 0
    assert asyncio.current_task().cancel.__self__ is asyncio.current_task()


@pytest.mark.parametrize("program", ENDS_AT)
@in_virtual_time
async def test_a_block_ends_on_time_and_leaves_its_task_uncancelled(program):
    await program()
    check_end(ENDS_AT[program])


@pytest.mark.parametrize(
    ("outer_at", "inner", "ends_at"),
    [(1, {"stop": 1}, 4), (1, {"stop": 2}, 4), (2, {"stop": 1}, 4), (1, {"cancel": 2}, 3)],
)
@in_virtual_time
async def test_one_cancellation_stops_nested_blocks(outer_at, inner, ends_at):
    with block(stop=outer_at):
        try:
            with block(**inner):
                await work()
            pytest.fail("the inner block absorbed the outer block's cancellation")
        finally:
            await asyncio.sleep(1)
    check_end(ends_at)


@pytest.mark.parametrize("has_child", [False, True])
@pytest.mark.parametrize("seconds", [2, 8])
@in_virtual_time
async def test_a_shielded_block_counts_as_interrupted_if_its_child_is(seconds, has_child):
    scope = block(stop=1)
    with scope:
        try:
            async with anyio.create_task_group() as tasks:
                if has_child:
                    tasks.start_soon(anyio.sleep_forever)
                with anyio.CancelScope(shield=True):
                    await asyncio.sleep(seconds)
        finally:
            assert scope.may_have_been_interrupted == has_child
    check_end(seconds)


@pytest.mark.parametrize("is_shielded", [False, True])
@in_virtual_time
async def test_a_child_does_not_wait_for_its_parent(is_shielded):
    with block(stop=1):
        async with anyio.create_task_group() as tasks:
            child = tasks.create_task(anyio.sleep_forever())
            try:
                with anyio.CancelScope(shield=is_shielded):
                    await child.wait()
            finally:
                with anyio.CancelScope(shield=True):
                    await child.wait()
    check_end(1)


@in_virtual_time
async def test_the_work_of_a_stop_is_proportional_to_the_children(monkeypatch):
    visit_all_children = mock.Mock(wraps=anyio_scopes.exposed)
    monkeypatch.setattr(anyio_scopes, "exposed", visit_all_children)
    with block(stop=1):
        async with anyio.create_task_group() as tasks:
            for _ in range(100):
                tasks.start_soon(anyio.sleep_forever)
            await shielded_sleep(2)
    assert 1 <= visit_all_children.call_count <= 10


@pytest.mark.real_time
async def test_a_thread_sees_a_stop_at_once():
    def crunch():
        anyio.from_thread.run_sync(scope.stop)
        anyio.from_thread.check_cancelled()

    scope = block()
    with scope:
        await anyio.to_thread.run_sync(crunch)
        pytest.fail("the thread did not see the stop")


@pytest.mark.real_time
async def test_a_call_from_a_thread_that_begins_after_the_stop_is_cancelled(monkeypatch):
    async def call():
        await shielded_sleep(0)
        await anyio.sleep_forever()

    def crunch():
        anyio.from_thread.run_sync(scope.stop)
        with pytest.raises(concurrent.futures.CancelledError):
            anyio.from_thread.run(call)

    monkeypatch.setattr(shelter, "CLEANUP_TIMEOUT_S", 60)
    scope = block()
    with scope:
        await anyio.to_thread.run_sync(crunch)
        assert scope.may_have_been_interrupted
        assert not scope.is_cancelled


@pytest.mark.parametrize("name", ["_fut_waiter", "_must_cancel"])
@in_virtual_time
async def test_a_block_stops_if_a_private_name_of_asyncio_changes(name, count_warnings):
    class ChangedTask(asyncio.Task):
        def __getattribute__(self, wanted):  # anyio would have learned the new name
            if wanted == name and sys._getframe(1).f_globals["__name__"].startswith("folkmoot"):
                raise AttributeError(name)
            return super().__getattribute__(wanted)

    async def swallow():
        scope = block(stop=1)
        with scope:
            with suppress(asyncio.CancelledError):
                await work()
            assert scope.was_reached

    await ChangedTask(swallow())
    check_end(1)
    assert count_warnings() == 0, "anyio has not changed"


CHANGED_ANYIO = """
import asyncio, importlib.util, re, sys
import anyio._backends
spec = importlib.util.find_spec("anyio._backends._asyncio")
source = spec.loader.get_source(spec.name)
assert re.search(sys.argv[1], source)
module = sys.modules[spec.name] = importlib.util.module_from_spec(spec)
exec(re.sub(sys.argv[1], "_renamed", source), vars(module))
del asyncio._get_running_loop
import folkmoot, folkmoot.sync

async def main():
    asyncio.get_running_loop().set_exception_handler(lambda _, context: print(context))
    async with folkmoot.open("memory://") as cluster:
        await asyncio.create_task(cluster.lock("abandoned").hold().__aenter__())
        try:
            async with cluster.lock("x").hold(ttl=0.05):
                try:
                    await asyncio.sleep(100)
                finally:
                    await asyncio.sleep(0.01)
                    print("cleaned up")
        except folkmoot.LockLost:
            print("stopped")

asyncio.run(main())
with folkmoot.sync.open("memory://") as cluster, cluster.lock("x"):
    pass
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "output"),
    [
        ("_parent_scope", "stopped\n"),
        ("_child_scopes", "stopped\n"),
        ("_host_task", "stopped\n"),
        ("_cancel_called", "stopped\n"),
        (r"(?<!core\.)(?<!abc\.)\b_tasks\b", "stopped\n"),
        ("_task_states", "stopped\n"),
        ("parent_id", "stopped\n"),
        ("; reason: {reason}", "cleaned up\nstopped\n"),
        ("Cancelled via cancel scope", "cleaned up\nstopped\n"),
    ],
)
def test_a_block_stops_and_a_cluster_closes_if_private_names_change(name, output):
    done = run_python("-c", CHANGED_ANYIO, name)
    assert done.stdout == output
    assert done.stderr.count(NO_CLEANUP) == ("cleaned up" not in output)


@pytest.fixture
def count_warnings(caplog):
    """Return a function that counts the warnings of a changed anyio, as in a new process."""
    block_scope._warn_once_of_changed_anyio.cache_clear()
    yield lambda: caplog.text.count(NO_CLEANUP)
    block_scope._warn_once_of_changed_anyio.cache_clear()


@pytest.mark.parametrize("filter_fails", [False, True])
async def test_a_changed_anyio_is_reported_once_after_the_stop(
    filter_fails, count_warnings, monkeypatch
):
    def log_filter(record):
        cancelled_when_logged.append(outer.is_cancelled)
        if filter_fails:
            raise ValueError("a faulty filter")
        return True

    cancelled_when_logged = []
    monkeypatch.setattr(anyio_scopes, "_SCOPE_NAMES", ["_renamed"])
    monkeypatch.setattr(loggers.client, "filters", [log_filter])
    outer, inner = block(), block()
    with outer, inner:
        outer.stop()
        inner.stop()
        await anyio.sleep_forever()
    assert inner.was_stopped
    assert cancelled_when_logged == [True]
    assert count_warnings() == (not filter_fails)


async def test_a_block_whose_task_has_ended_is_no_sign_of_a_changed_anyio(count_warnings):
    async def abandon():
        scope.enter()

    scope = block()
    with suppress(ExceptionGroup):  # anyio's complaint about the open scope
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(abandon)
    assert not anyio_scopes.is_readable(scope._scope, scope.task)
    scope.stop()
    assert scope.was_stopped
    assert count_warnings() == 0


STARTS = {"usual": asyncio.create_task}
if sys.version_info >= (3, 12):
    STARTS["eager"] = lambda call: asyncio.eager_task_factory(asyncio.get_running_loop(), call)
if sys.version_info < (3, 14):  # since then, `asyncio.current_task()` overlooks such tasks
    STARTS["pure Python"] = asyncio.tasks._PyTask


@pytest.mark.parametrize("start", STARTS.values(), ids=STARTS)
@in_virtual_time
async def test_each_kind_of_task_gets_its_time_for_cleanup_without_a_warning(start, count_warnings):
    await start(cleans_up())
    check_end(3)
    assert count_warnings() == 0


@in_virtual_time
async def test_a_stop_is_recorded_if_anyio_reports_cancel_called_as_a_bool():
    getter = property(lambda scope: scope._cancel_called is True)
    with mock.patch.object(type(anyio.CancelScope()), "cancel_called", getter):
        scope = block(stop=1)
        with scope:
            with suppress(asyncio.CancelledError):
                await work()
            assert scope.was_stopped
            assert scope.may_have_been_interrupted
    check_end(3)


CHANGED_PYTEST = """
import types, pytest, _pytest.logging
handler = vars(_pytest.logging).pop("LogCaptureHandler")
from folkmoot.testing import plugin
manager = types.SimpleNamespace(getplugin=lambda name: object())
item = types.SimpleNamespace(config=types.SimpleNamespace(pluginmanager=manager))
plugin._forget_output(item)
_pytest.logging.LogCaptureHandler = handler
plugin._forget_output(item)
"""


@pytest.mark.slow
def test_the_pytest_plugin_loads_and_runs_if_private_names_change():
    assert run_python("-c", CHANGED_PYTEST).stderr == ""
