"""Scenarios that `test_gevent.py` runs in a monkey-patched process: URL, patch order, names."""

import os
import sys

import gevent
import gevent.event
from gevent import monkey

URL, ORDER, *SCENARIOS = sys.argv[1:]
if not ORDER.startswith("after"):
    monkey.patch_all(thread=ORDER != "without_threads")

import asyncio  # noqa: E402
import logging  # noqa: E402
import signal  # noqa: E402
import subprocess  # noqa: E402
import threading  # noqa: E402
from contextlib import contextmanager  # noqa: E402

import folkmoot.sync  # noqa: E402
from folkmoot.transport.resolver import system_lookup  # noqa: E402

if ORDER == "after_import":
    import folkmoot.transport.credentials

    monkey.patch_all()
cluster = folkmoot.sync.open(URL)
if ORDER == "after_open":
    monkey.patch_all()
NAME = f"gevent/{os.getpid()}"
lock = cluster.lock(NAME)


@contextmanager
def raises(kind):
    try:
        yield
    except kind:
        return
    raise AssertionError(f"{kind.__name__} was not raised")


def exclusion():
    total, values = [0], cluster.map(f"{NAME}/map")

    def work():
        with lock:
            seen = total[0]
            gevent.sleep(0.001)
            total[0] = seen + 1
            with raises(folkmoot.UsageError):
                lock.acquire()
        values.modify("n", lambda n: gevent.sleep(0.001) or n + 1)

    values.set("n", 0)
    gevent.joinall([gevent.spawn(work) for _ in range(20)], raise_error=True)
    assert (total[0], values.get("n")) == (20, 20)
    assert asyncio._get_running_loop() is None, "Django would refuse database access"


def interruption():
    with lock:
        killed = gevent.spawn(lock.acquire)
        assert gevent.spawn(gevent.with_timeout, 0.05, lock.acquire, timeout_value=7).get() == 7
        killed.kill()
    lock.acquire(timeout=10).release()


def loss():
    called, logged = gevent.event.AsyncResult(), gevent.event.AsyncResult()
    handler = logging.Handler(logging.WARNING)
    handler.emit = lambda _: logged.set((gevent.get_hub(), lock.describe()))
    logging.getLogger("folkmoot").addHandler(handler)
    with raises(folkmoot.LockLost), lock as held:
        held.on_lost(lambda: called.set(gevent.get_hub()))
        assert not held.lost.wait(0.01)
        gevent.spawn(lock.break_lock, token=held.token)
        assert held.lost.wait()
        gevent.spawn(lock.describe).get()  # another greenlet does not receive the loss
        with raises(folkmoot.LockLost):
            lock.describe()
    assert called.get(timeout=10) is logged.get(timeout=10)[0] is gevent.get_hub()


def other_callers():
    counter, done = cluster.counter(f"{NAME}/counter"), gevent.event.AsyncResult()
    assert gevent.get_hub().threadpool.apply(counter.add, (1,)) == 1
    signal.signal(signal.SIGALRM, lambda *_: done.set(counter.add(1)))
    signal.setitimer(signal.ITIMER_REAL, 0.05)
    assert done.get(timeout=10) == 2
    subprocess.run(["true"], check=True)  # gevent forks in Python
    assert counter.add(1) == 3


def lookups():
    descriptors = []
    for _ in range(10):
        cluster.run(lambda: system_lookup("localhost"))
        descriptors.append(len(os.listdir("/dev/fd")))
    assert descriptors[-1] <= descriptors[0], descriptors


def blocked_hub():
    config = folkmoot.ClientConfig(session_timeout_s=2)
    with folkmoot.sync.open(URL, config=config) as other, other.lock(NAME) as held:
        monkey.get_original("time", "sleep")(3)
        held.check()


def fork():
    held = lock.acquire()
    if not (child := os.fork()):
        assert not held.held
        cluster.lock(f"{NAME}/child").acquire()
        sys.exit()
    assert os.waitpid(child, 0)[1] == 0
    cluster.lock(f"{NAME}/child").acquire_nowait().release()
    held.release()


def exit_while_leading():
    elected = cluster.counter(f"{NAME}/elected")

    def lead(term):
        elected.add(1)
        term.lost.wait()
        print("left")

    gevent.spawn(cluster.election("greenlet").run, lead)
    threading.Thread(target=cluster.election("thread").run, args=(lead,), daemon=True).start()
    elected.wait_for(at_least=2)
    gevent.spawn(cluster.lock("finished greenlet").acquire).get()


for scenario in SCENARIOS:
    globals()[scenario]()
    print(scenario, flush=True)
