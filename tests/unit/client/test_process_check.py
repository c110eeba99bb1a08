"""A client that was entered before a fork, as in a worker of Celery or of `gunicorn --preload`.

Reproduces workers that waited for ever, whatever their timeout: the thread in which the client runs
is not copied into the child.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import anyio
import pytest
from anyio.from_thread import BlockingPortal, start_blocking_portal

import folkmoot
from folkmoot import ConnectionState, UsageError
from folkmoot.server.storage.disk.files import DirectoryFiles

# Forking a process that has threads is the subject of these tests.
pytestmark = pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")

HANGS_AFTER_S = 10


def in_child(act: Callable[[], Any]) -> str:
    """What `act` comes to in a fork of this process."""
    reader, writer = os.pipe()
    pid = os.fork()
    if pid == 0:
        signal.signal(signal.SIGALRM, signal.SIG_DFL)
        signal.alarm(HANGS_AFTER_S)
        try:
            text = f"returned {act()!r}"
        except BaseException as error:  # noqa: BLE001 - told to the parent
            text = f"{type(error).__name__}: {error}"
        os.write(writer, text.encode()[:4000])
        os._exit(0)
    os.close(writer)
    _, status = os.waitpid(pid, 0)
    with os.fdopen(reader, "rb") as answer:
        text = answer.read().decode()
    return text if status == 0 else f"ended with status {status}: it hung"


@contextmanager
def preloaded(backend: str = "asyncio") -> Iterator[tuple[BlockingPortal, folkmoot.Cluster]]:
    """A cluster in an event loop in a thread of its own: what synchronous programs have."""
    with (
        start_blocking_portal(backend) as portal,
        portal.wrap_async_context_manager(folkmoot.open("memory://")) as cluster,
    ):
        yield portal, cluster


def says_what_to_do(text: str) -> bool:
    return text.startswith(UsageError.__name__) and "open a cluster in each process" in text


@pytest.mark.slow
@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_every_way_in_raises_at_once_in_a_fork(backend: str) -> None:
    with preloaded(backend) as (portal, cluster):
        table = cluster.map("m")
        portal.call(table.set, "k", 1)
        with portal.wrap_async_context_manager(cluster.lock("l").hold()) as held:
            ways: dict[str, Callable[[], Any]] = {
                "a proxy made before": lambda: portal.call(table.get, "k"),
                "a proxy made there": lambda: cluster.map("m"),
                "a check of what the parent holds": held.check,
                "the status": lambda: portal.call(cluster.status),
                "in an event loop of its own": lambda: anyio.run(table.get, "k"),
                "waiting for the cluster": lambda: anyio.run(cluster.wait_ready, 1),
            }
            found = {way: in_child(act) for way, act in ways.items()}
            assert {way: text for way, text in found.items() if not says_what_to_do(text)} == {}
            assert in_child(lambda: cluster.state) == f"returned {ConnectionState.CLOSED!r}"
            held.check()
        assert portal.call(table.get, "k") == 1, "the parent goes on"


def outcome(act: Callable[[], Any]) -> str:
    """What `act` comes to in a thread of its own."""
    with ThreadPoolExecutor(1) as threads:
        error = threads.submit(act).exception()
    return f"{type(error).__name__}: {error}"


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_a_fork_in_the_event_loops_own_thread_refuses_other_threads(backend: str) -> None:
    """Reproduces a process of `multiprocessing`, begun in a coroutine, that waited for ever: its
    thread was the event loop's, and did something else.
    """

    async def main() -> None:
        async with BlockingPortal() as portal, folkmoot.open("memory://") as cluster:
            get = partial(portal.call, cluster.map("m").get, "k")
            assert "open a cluster in each process" in in_child(partial(outcome, get))

    anyio.run(main, backend=backend)


def test_a_trio_loop_that_goes_on_in_a_fork_hears_of_its_threads() -> None:
    async def main() -> str:
        async with folkmoot.open("memory://"):
            reader, writer = os.pipe()
            pid = os.fork()
            if pid == 0:
                signal.signal(signal.SIGALRM, signal.SIG_DFL)
                signal.alarm(HANGS_AFTER_S)
                os.write(writer, await anyio.to_thread.run_sync(lambda: b"heard"))
                os._exit(0)
            os.close(writer)
            os.waitpid(pid, 0)  # noqa: ASYNC222 - it ends at once
            heard = os.read(reader, 100).decode()
            os.close(reader)
        return heard

    assert anyio.run(main, backend="trio") == "heard"


def test_a_watch_from_before_a_fork_does_not_wait_there() -> None:
    with preloaded() as (portal, cluster):
        table, topic = cluster.map("m"), cluster.topic("t")
        with (
            portal.wrap_async_context_manager(table.watch()) as changes,
            portal.wrap_async_context_manager(topic.subscribe()) as messages,
        ):

            async def read(source: Any) -> Any:
                return await anext(source)

            for source in (changes, messages):
                assert says_what_to_do(in_child(partial(anyio.run, read, source)))


def test_a_cluster_that_was_only_described_before_a_fork_is_entered_there() -> None:
    cluster = folkmoot.open("memory://")

    async def use() -> Any:
        async with cluster:
            return await cluster.map("m").get("k", "nothing")

    assert in_child(lambda: anyio.run(use)) == "returned 'nothing'"


@pytest.mark.heavy
def test_a_fork_never_writes_into_the_data_directory_and_does_not_keep_it(tmp_path: Path) -> None:
    """Reproduces a child whose copy of the server went on writing the parent's log, and a program
    that could not be started again while a worker of its predecessor lived.
    """
    files = DirectoryFiles(tmp_path)
    files.lock()
    files.create("log", 4)

    def write() -> None:
        files.write("log", 0, b"mine")

    for act in (write, partial(files.unlink, "log"), partial(files.sync, "log")):
        assert "open a cluster in each process" in in_child(act)
    assert files.read("log") == bytes(4)
    with a_worker_that_goes_on():
        files.close()
        again = DirectoryFiles(tmp_path)
        again.lock()
        again.close()


@contextmanager
def a_worker_that_goes_on() -> Iterator[None]:
    """A fork that lives until the block ends."""
    to_parent, to_child = os.pipe(), os.pipe()
    pid = os.fork()
    if pid == 0:
        os.close(to_child[1])
        os.write(to_parent[1], b"!")
        os.read(to_child[0], 1)
        os._exit(0)
    try:
        os.read(to_parent[0], 1)
        yield
    finally:
        for handle in (*to_parent, *to_child):
            os.close(handle)
        os.waitpid(pid, 0)
