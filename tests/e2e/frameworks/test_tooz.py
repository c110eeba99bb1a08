"""The driver for OpenStack's tooz passes tooz's own tests."""

import importlib.util
import itertools
import os
import re
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
import tooz
from tooz import coordination

import folkmoot.sync
from folkmoot.integrations.tooz import Lock
from folkmoot.testing import Servers

pytestmark = pytest.mark.timeout(120)


@pytest.mark.rotating
def test_the_driver_passes_the_test_suite_of_tooz(folkmoot_servers: Servers) -> None:
    pytest.importorskip("sysv_ipc", reason="tooz's tests import it, and it has no wheel here")
    found = importlib.util.find_spec("tooz.tests.test_coordination")
    assert found is not None
    assert found.origin is not None
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-rs", "-p", "no:cacheprovider", found.origin],
        env={**os.environ, "TOOZ_TEST_URL": folkmoot_servers.url},
        cwd=Path(found.origin).parent,
        capture_output=True,
        text=True,
        timeout=100,
    )
    passed = re.search(r"(\d+) passed, 1 skipped", done.stdout)
    assert passed, done.stdout[-3000:] + done.stderr
    assert int(passed[1]) >= 80


@pytest.fixture
def behind() -> Iterator[folkmoot.sync.ReadWriteLock]:
    with folkmoot.sync.open("memory://") as cluster:
        yield cluster.read_write_lock("x")


def test_threads_that_wait_to_share_one_object_give_all_back(
    behind: folkmoot.sync.ReadWriteLock,
) -> None:
    lock, both = Lock(b"x", behind), threading.Barrier(2)

    def read() -> bool:
        assert lock.acquire(shared=True)
        both.wait(10)
        return lock.release()

    with ThreadPoolExecutor(2) as pool:
        with behind.acquire_write():
            readers = [pool.submit(read) for _ in range(2)]
            while behind.describe().waiting < 2:
                pass
        assert [one.result(10) for one in readers] == [True, True]
    assert not behind.describe().holders


def test_another_thread_reads_only_after_a_writer_that_waits(
    behind: folkmoot.sync.ReadWriteLock,
) -> None:
    lock = Lock(b"x", behind)
    assert lock.acquire(shared=True)
    with ThreadPoolExecutor(2) as pool:
        writer = pool.submit(lambda: behind.acquire_write(timeout=10).release())
        while not behind.describe().waiting:
            pass
        assert not pool.submit(lock.acquire, blocking=False, shared=True).result(10)
        assert lock.acquire(blocking=False, shared=True), "this one would wait for itself"
        assert [lock.release(), lock.release()] == [True, True]
        writer.result(10)


def test_a_heartbeat_does_not_undo_leaving(
    folkmoot_servers: Servers, monkeypatch: pytest.MonkeyPatch
) -> None:
    driver, touch = (
        coordination.get_coordinator(folkmoot_servers.url, b"me"),
        folkmoot.sync.Map.touch,
    )

    def touch_too_late(*args: Any, **options: Any) -> Any:
        driver.leave_group(b"left").get()
        return touch(*args, **options)

    driver.start()
    try:
        driver.join_group_create(b"left")
        monkeypatch.setattr(folkmoot.sync.Map, "touch", touch_too_late)
        driver.heartbeat()
        assert not driver.get_members(b"left").get()
    finally:
        driver.stop()


def test_a_signal_may_leave_a_group_that_a_heartbeat_enters_again(
    folkmoot_servers: Servers, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Reproduces a handler whose `stop` waited for a lock of its own thread."""
    driver, left = coordination.get_coordinator(folkmoot_servers.url, b"me"), threading.Event()

    def interrupted(*_: object, **__: object) -> None:
        driver.leave_group(b"signalled").get()
        left.set()

    driver.start()
    driver.join_group_create(b"signalled")
    monkeypatch.setattr(folkmoot.sync.Map, "touch", lambda *_, **__: None)  # it has expired
    monkeypatch.setattr(folkmoot.sync.Map, "create", interrupted)
    threading.Thread(target=driver.heartbeat, daemon=True).start()
    assert left.wait(10)
    driver.stop()


def test_a_signal_may_release_while_its_thread_asks(
    behind: folkmoot.sync.ReadWriteLock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Reproduces a handler whose `release` waited for a lock of its own thread."""
    lock, released = Lock(b"x", behind), threading.Event()

    def interrupted(_: object) -> bool:
        monkeypatch.undo()
        if lock.release():
            released.set()
        return False

    assert lock.acquire()
    monkeypatch.setattr(folkmoot.sync.Grant, "held", property(interrupted))
    threading.Thread(target=lock.is_still_owner, daemon=True).start()
    assert released.wait(10)


@pytest.mark.parametrize(("call", "at_look"), [("acquire", 1), ("acquire", 2), ("release", 1)])
def test_a_signal_may_release_in_the_middle_of_a_call(
    behind: folkmoot.sync.ReadWriteLock, monkeypatch: pytest.MonkeyPatch, call: str, at_look: int
) -> None:
    """Reproduces an `acquire` that held nothing, and a `release` that raised ValueError."""
    lock, looks = Lock(b"x", behind), itertools.count(1)

    def interrupted(_: object) -> bool:
        if next(looks) == at_look:
            monkeypatch.undo()
            assert lock.release()
        return True  # as it was a moment ago

    assert lock.acquire(shared=True)
    monkeypatch.setattr(folkmoot.sync.Grant, "held", property(interrupted))
    if call == "acquire":
        assert lock.acquire(shared=True)
        assert lock.acquired
        assert lock.release()
    assert not lock.release()
    assert not behind.describe().holders


def test_a_thread_that_has_lost_it_does_not_release_that_of_the_next(
    behind: folkmoot.sync.ReadWriteLock,
) -> None:
    lock = Lock(b"x", behind)
    assert lock.acquire(shared=True)
    assert lock.acquire(shared=True)
    assert lock.break_()
    with ThreadPoolExecutor(1) as pool:
        assert pool.submit(lock.acquire).result(10)
        assert not lock.acquire(blocking=False)
        assert [lock.release(), lock.release()] == [False, False]
        assert lock.acquired
        assert pool.submit(lock.release).result(10)


@pytest.mark.rotating
def test_calls_end_in_an_outage(folkmoot_servers: Servers) -> None:
    """Reproduces `get(timeout=2)` and `stop` that waited for as long as the outage took."""
    driver = coordination.get_coordinator(f"{folkmoot_servers.url}?timeout=1", b"me")
    driver.start(start_heart=True)
    driver.create_group(b"g").get()
    driver.join_group(b"g").get()
    assert driver.get_lock(b"\xff").acquire()
    folkmoot_servers._cluster.kill()
    with pytest.raises(tooz.ToozError):
        driver.get_members(b"g").get()
    with pytest.raises(tooz.ToozError):
        driver.get_lock(b"l").acquire(blocking=False)
    driver.stop()


def test_a_thread_cannot_wait_for_its_own_lock(monkeypatch):
    monkeypatch.setenv("FOLKMOOT_URL", "memory://")
    driver = coordination.get_coordinator("folkmoot://", b"me")
    driver.start()
    try:
        first, second = driver.get_lock(b"l"), driver.get_lock(b"l")
        assert first.acquire()
        for lock in (first, second):
            with pytest.raises(tooz.ToozError, match="already holds"):
                lock.acquire(blocking=1)
            assert not lock.acquire(blocking=False)
        with ThreadPoolExecutor(1) as pool:
            assert not pool.submit(second.acquire, 0.01).result(10)
            assert pool.submit(first.release).result(10)
        assert second.acquire(blocking=1)
    finally:
        driver.stop()


def test_an_unknown_option_is_refused():
    with pytest.raises(coordination.ToozError, match="no option 'lock_timeout'"):
        coordination.get_coordinator("folkmoot://127.0.0.1:1?timeout=5&lock_timeout=9", b"me")
