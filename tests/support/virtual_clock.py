"""A pytest plugin that runs async tests in virtual time. tests/README.md says which ones."""

import inspect
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import SimpleNamespace

import anyio.lowlevel
import anyio.to_thread
import pytest
from anyio.pytest_plugin import get_runner

import folkmoot
from folkmoot.testing.virtual_time import VirtualLoop
from tests.support.selection import is_quick

# A virtual clock would jump to the next timeout instead of waiting for these.
NEED_REAL_TIME = [
    (socket.socket, "__init__", "a socket"),
    (subprocess.Popen, "__init__", "a process"),
    (threading.Thread, "start", "a thread"),
    (anyio.to_thread, "run_sync", "a thread"),
]


def _only_observes(subject: object) -> bool:
    return isinstance(subject, threading.Thread) and subject.name == "folkmoot-hang-watch"


@contextmanager
def _refusing_real_waits() -> Iterator[None]:
    test_thread, refusals = threading.get_ident(), []

    def guard(function, what):
        def guarded(subject, /, *args, **options):
            if threading.get_ident() == test_thread and not _only_observes(subject):
                refusals.append(f"this test uses {what}: add @pytest.mark.real_time")
                pytest.fail(refusals[-1])
            return function(subject, *args, **options)

        return guarded

    with pytest.MonkeyPatch.context() as patch:
        for owner, name, what in NEED_REAL_TIME:
            patch.setattr(owner, name, guard(getattr(owner, name), what))
        yield
    if refusals:  # the first failure may have ended only a background task
        pytest.fail(refusals[0], pytrace=False)


def _replace_clocks_of_nodes(patch: pytest.MonkeyPatch, now: Callable[[], float]) -> None:
    began = time.time()  # noqa: TID251 - expiry dates and schedules need a wall clock
    patch.setitem(folkmoot.Node.__init__.__kwdefaults__, "clock", now)
    patch.setattr("folkmoot.server.node.boot_clock", now)
    patch.setattr("folkmoot.server.node.time", SimpleNamespace(time=lambda: began + now()))


def _is_virtual(item: pytest.Function) -> bool:
    return (
        is_quick(item)
        and inspect.iscoroutinefunction(item.function)
        and not item.get_closest_marker("real_time")
        and "folkmoot_simulation" not in item.fixturenames  # it has its own loop
    )


@pytest.fixture(autouse=True)
def _virtual_clock(request: pytest.FixtureRequest) -> Iterator[None]:
    """Start the event loop that anyio's plugin then uses for the test and its fixtures."""
    if not _is_virtual(request.node):
        yield
        return
    backend = request.getfixturevalue("anyio_backend_name")
    if backend == "trio":
        from trio.testing import MockClock  # only now, as trio does not work under Wine

        clock = MockClock(autojump_threshold=0)
        now, options = clock.current_time, {"clock": clock}
    else:
        loop = VirtualLoop()
        now, options = loop.time, {"loop_factory": lambda: loop}
    with get_runner(backend, options) as runner, pytest.MonkeyPatch.context() as patch:
        runner.run_fixture(anyio.lowlevel.checkpoint, {})  # trio opens its own sockets here
        _replace_clocks_of_nodes(patch, now)
        with _refusing_real_waits():
            yield
