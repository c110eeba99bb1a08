"""A stopped block is cancelled once on asyncio, and stops even without anyio's private names."""

import asyncio
from functools import wraps

import anyio
import pytest

from folkmoot.core.cancellation.block_scope import BlockScope
from folkmoot.testing.virtual_time import VirtualLoop
from tests.support.processes import run_python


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
    is_in_a_cancelled_scope: 2,
    is_in_a_lost_block: 2,
    is_in_a_timeout: 2,
    has_a_replaced_cancel: 1,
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


CHANGED_ANYIO = """
import asyncio, importlib.util, sys
import anyio._backends
spec = importlib.util.find_spec("anyio._backends._asyncio")
source = spec.loader.get_source(spec.name)
assert sys.argv[1] in source
module = sys.modules[spec.name] = importlib.util.module_from_spec(spec)
exec(source.replace(sys.argv[1], "_renamed"), vars(module))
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
        ("; reason: {reason}", "stopped\n"),
        ("Cancelled via cancel scope", "cleaned up\nstopped\n"),
    ],
)
def test_a_block_stops_and_a_cluster_closes_if_private_names_change(name, output):
    assert run_python("-c", CHANGED_ANYIO, name).stdout == output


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
