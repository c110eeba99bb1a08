"""Every loop that retries by itself, against every way in which a client can fail or end.

The async loops run in the event loop of `folkmoot.sync`, so that one test can drive both APIs.
"""

import asyncio
import contextlib
import logging
import queue
import socket
import sys
import threading
import time
from types import SimpleNamespace

import anyio
import celery
import pytest
from apscheduler.schedulers.background import BackgroundScheduler
from apscheduler.schedulers.base import STATE_RUNNING

import folkmoot
import folkmoot.sync
from folkmoot import ClosedError, OtherCluster, Overloaded, PermissionDenied
from folkmoot.api.detached_grants import keep_renewing
from folkmoot.client import background
from folkmoot.core.diagnostics import reminder
from folkmoot.integrations import celery as beat_module
from folkmoot.integrations.apscheduler import only_one
from folkmoot.primitives.grants.lease_state import _Background
from folkmoot.server.node import Node
from folkmoot.sync.runtime import thread
from tests.support.polling import wait_until
from tests.support.sync.interruptions import started as in_thread


def logged(caplog):
    thread.this_process().start().logs.flush(10)
    return [one.getMessage() for one in caplog.records if one.levelno >= logging.WARNING]


def loop(works, has_ended, error=None, *, logs_end=True):
    """`works` is true while the loop does its job. `error` returns what it shows at its end."""
    return SimpleNamespace(works=works, has_ended=has_ended, error=error, logs_end=logs_end)


def called(works, function):
    """Return a loop that raises to its caller instead of logging."""
    future = in_thread(function)
    return loop(works, future.done, future.exception, logs_end=False)


def echoes(send, received):
    def works():
        received.clear()
        send()
        return received.wait(0.3)

    return works


def campaign(rig):
    election, terms, lost = rig.api.election("x"), [], []
    handle = rig.call(election.campaign(on_elected=terms.append, on_lost=lost.append).start)
    return loop(
        lambda: handle.is_leader and terms,
        lambda: not repr(handle).endswith(("leader>", "candidate>")) and lost == terms,
        lambda: handle.error,
    )


def callback(rig, register, send):
    received = threading.Event()
    handle = rig.call(lambda: register(lambda _: received.set()))
    return loop(echoes(send, received), lambda: handle.is_closed, lambda: handle.error)


def on_change(rig):
    return callback(rig, rig.api.map("x").on_change, lambda: rig.cluster.map("x").set("k", 1))


def on_message(rig):
    return callback(rig, rig.api.topic("x").on_message, lambda: rig.cluster.topic("x").publish(1))


def worker(rig):
    def register(function):
        async def job(task):
            function(task)

        is_async = isinstance(rig.api, folkmoot.Cluster)
        return rig.api.queue("x").worker(job if is_async else function, concurrency=2).start()

    return callback(rig, register, lambda: rig.cluster.queue("x").put(1))


def schedule_worker(rig):
    def register(function):
        async def job(firing):
            function(firing)

        return rig.api.schedule("x", every=0.1).worker(job if rig.is_async else function).start()

    return callback(rig, register, bool)


def view(rig):
    copy = rig.call(rig.api.map("x").cached)

    def has_ended():
        try:
            len(copy)
        except ClosedError:
            return True
        return False

    return loop(lambda: not copy.is_stale, has_ended, lambda: copy.error)


def group_member(rig):
    member = rig.call(rig.api.group("x").join("me").obtain)
    return loop(lambda: member.is_listed, lambda: not member.is_listed)


def registration(rig):
    member = rig.call(rig.api.registry("x").register("web", "127.0.0.1:1").obtain)
    return loop(lambda: member.is_listed, lambda: not member.is_listed)


def running(rig, resource, send):
    received = threading.Event()

    async def job(_):
        received.set()

    function = job if rig.is_async else lambda _: received.set()
    return called(echoes(send, received), lambda: rig.call(lambda: resource.run(function)))


def queue_run(rig):
    return running(rig, rig.api.queue("x"), lambda: rig.cluster.queue("x").put(1))


def schedule_run(rig):
    return running(rig, rig.api.schedule("x", every=0.1), bool)


def election_run(rig):
    election, terms = rig.api.election("x"), []

    def job(term):
        terms.append(term)
        return anyio.sleep_forever() if rig.is_async else term.lost.wait()

    return called(lambda: terms and terms[-1].held, lambda: rig.call(lambda: election.run(job)))


def lease_renewal(rig):
    lease, entered = rig.call(lambda: rig.api.lease(60)), threading.Event()

    async def keep():
        async with lease:
            entered.set()
            await rig.client.sleep(3600)

    # Renewals are due at once, although the lease cannot expire during the test.
    rig.patch.setattr(lease._state, "_due_at", lambda: 0.0)
    kept = called(lambda: entered.is_set() and lease.remaining > 0, lambda: rig.call(keep))
    has_returned = kept.has_ended
    kept.has_ended = lambda: has_returned() and lease._state._timer is None
    return kept


def gateway_renewal(rig):
    real, renewed = rig.call(lambda: rig.api.lease(60)), threading.Event()

    async def renew(ttl):
        await real.renew(ttl)
        renewed.set()

    lease = SimpleNamespace(number=real.number, ttl=60, remaining=0.03, renew=renew)
    future = in_thread(lambda: rig.call(lambda: keep_renewing(rig.api, lease, 60)))
    return loop(echoes(bool, renewed), future.done, logs_end=False)


def apscheduler(rig):
    scheduler, before = BackgroundScheduler(), set(threading.enumerate())
    only_one(scheduler, rig.cluster, "x")
    rig.finalize(scheduler.shutdown)
    (own,) = (one for one in set(threading.enumerate()) - before if one.name == "folkmoot x")
    return loop(lambda: scheduler.state == STATE_RUNNING, lambda: not own.is_alive())


def celery_beat(rig):
    rig.patch.setattr(folkmoot.sync, "open", lambda *_, **__: rig.cluster)
    rig.patch.setattr(beat_module, "LOOK_S", 0.01)
    beat = beat_module.Scheduler(celery.Celery("x", broker="memory://", set_as_current=False))

    def serve():
        while not rig.is_stopping:
            time.sleep(beat.tick())
        beat._resign()
        raise ClosedError("beat was stopped")

    return called(lambda: getattr(beat._term, "held", False), serve)


BOTH = campaign, worker, schedule_worker, on_change, on_message, view, group_member, registration
RUNS = election_run, queue_run, schedule_run
LOOPS = [
    *((start, "async") for start in (*BOTH, *RUNS, lease_renewal, gateway_renewal)),
    *((start, "sync") for start in (*BOTH, *RUNS, apscheduler, celery_beat)),
]


class Rig:
    """A cluster with an embedded server, whose client can be made to refuse all operations."""

    def __init__(self, api, patch, finalize):
        self.patch, self.finalize, self.is_async = patch, finalize, api == "async"
        self.is_stopping, self.refusal, self.refused = False, None, 0
        enter = Node.__aenter__
        patch.setattr(Node, "__aenter__", lambda node: enter(vars(self).setdefault("node", node)))
        patch.setattr("folkmoot.client.session.retry._FIRST_SLOW_DELAY_S", 0.02)
        patch.setattr("folkmoot.client.session.retry.FIRST_DELAY_S", 0.02)
        self.cluster = folkmoot.sync.open("memory://").start()
        self.cluster.wait_ready()
        self.client = self.cluster._async.client
        self.api = self.cluster._async if self.is_async else self.cluster
        for name in ("issue", "read", "issue_urgent"):
            patch.setattr(self.client, name, self._refusing(getattr(self.client, name)))
        finalize(self.close)

    def _refusing(self, send):
        def refuse(call):
            is_renewal = isinstance(call, _Background)
            if self.refusal is None or (send.__name__ == "issue_urgent" and not is_renewal):
                return send(call)
            self.refused += 1
            if not is_renewal:
                raise self.refusal("injected")
            call.fail(self.refusal("injected"))
            return asyncio.get_running_loop().call_soon(call.finished)

        return refuse

    def call(self, function):
        return self.cluster.run(function) if self.is_async else function()

    def disturb(self, function):
        """Call a function in the event loop, and make the client notice its effect."""

        def run():
            function()
            self.client.core.reschedule()
            self.client._wakeup.set()

        thread.evaluate(run)

    def close(self):
        self.is_stopping = True
        with contextlib.suppress(ZeroDivisionError, folkmoot.StorageError):
            self.cluster.close()


def fail(error):
    def raise_it(*_, **__):
        raise error

    return raise_it


def closed(rig):
    rig.close()


def handed_over(rig):
    rig.is_stopping = True
    with rig.cluster.hand_over():
        pass


def replaced(rig):
    rig.disturb(lambda: rig.client.core.connector.addresses.cluster.rolled_back("a", "injected"))
    return OtherCluster


def revoked(rig):
    addresses = rig.client.core.connector.addresses
    rig.disturb(lambda: addresses._denied.update({addresses.cluster.given[0]: "injected"}))
    return PermissionDenied


def crashed(rig):
    rig.disturb(lambda: rig.patch.setattr(rig.client, "_turn", fail(ZeroDivisionError("injected"))))
    return ClosedError


def server_failed(rig):
    rig.patch.setattr(rig.node.server.replica, "turn", fail(folkmoot.StorageError("injected")))
    return ClosedError


def check_ending(rig, subject, caplog, end):
    expected = end(rig)
    wait_until(subject.has_ended)
    if subject.logs_end and expected:
        wait_until(lambda: any("has ended" in line for line in logged(caplog)))
    endings = [line for line in logged(caplog) if "has ended" in line]
    assert len(endings) == bool(expected and subject.logs_end)
    assert all("injected" in line for line in endings)
    if subject.error is None:
        return
    if not subject.logs_end:
        assert isinstance(subject.error(), folkmoot.FolkmootError)
    elif expected:
        assert isinstance(subject.error(), expected | ClosedError)
        assert "injected" in str(subject.error())
    else:
        assert subject.error() is None


def check_recovery(rig, subject, caplog, refusal, *, raises):
    """Lose the session, and refuse the first attempts to continue in the next one."""
    client, began = rig.client, time.monotonic()
    rig.refusal, session = refusal, client.session_id
    rig.disturb(lambda: client.core.deadline_passed(client.now()))
    wait_until(lambda: client.session_id not in (0, session))
    if raises:
        assert isinstance(subject.error(), refusal)
        return
    if refusal:
        wait_until(lambda: rig.refused >= 3)
        time.sleep(0.05)  # long enough for a loop without backoff to exceed the bound
        assert rig.refused <= 5 + 20 * (time.monotonic() - began)
    rig.refusal = None
    wait_until(subject.works)
    assert not subject.has_ended()
    reports = sum("injected" in line for line in logged(caplog))
    assert reports == 1 if refusal is PermissionDenied else reports <= 1


ENDINGS = closed, handed_over, replaced, revoked, crashed, server_failed


@pytest.mark.parametrize("fault", [*ENDINGS, None, Overloaded, PermissionDenied])
@pytest.mark.parametrize(("start", "api"), LOOPS)
@pytest.mark.rotating
def test_a_loop_recovers_or_ends_visibly(start, api, fault, monkeypatch, request, caplog):
    rig = Rig(api, monkeypatch, request.addfinalizer)
    subject = start(rig)
    wait_until(subject.works)
    if fault in ENDINGS:
        check_ending(rig, subject, caplog, fault)
    else:
        check_recovery(
            rig, subject, caplog, fault, raises=start in RUNS and fault is PermissionDenied
        )
    assert len(logged(caplog)) <= 6


@pytest.mark.parametrize("start", [campaign, apscheduler])
def test_the_start_of_the_cluster_is_retried(start, tmp_path, request, caplog):
    cluster = folkmoot.sync.open(tmp_path)
    request.addfinalizer(cluster.close)
    rig = SimpleNamespace(
        api=cluster, cluster=cluster, call=lambda f: f(), finalize=request.addfinalizer
    )
    with folkmoot.sync.open(tmp_path):
        subject = start(rig)
        wait_until(lambda: any("cannot start" in line for line in logged(caplog)))
        with cluster.election("other").campaign() as other, pytest.raises(folkmoot.DirectoryLocked):
            other.wait_elected()
    wait_until(subject.works)


def test_a_refused_subscription_is_raised_to_a_caller_and_otherwise_retried(monkeypatch, request):
    rig, received = Rig("async", monkeypatch, request.addfinalizer), threading.Event()
    rig.refusal = Overloaded
    with pytest.raises(Overloaded):
        rig.call(lambda: rig.api.topic("x").on_message(print))
    with pytest.raises(Overloaded):
        rig.cluster.topic("x").on_message(print)

    async def register():
        rig.api.topic("x").on_message(lambda _: received.set())

    rig.call(register)
    wait_until(lambda: rig.refused >= 4)
    rig.refusal = None
    wait_until(echoes(lambda: rig.cluster.topic("x").publish(1), received))


@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
def test_sys_exit_ends_a_campaign_or_callback_visibly(folkmoot_cluster, caplog):
    election, lost = folkmoot_cluster.election("e"), queue.SimpleQueue()
    job = election.campaign(
        on_elected=lambda _: sys.exit(3), on_lost=lambda term: lost.put(term.held)
    )
    handles = job.start(), folkmoot_cluster.map("m").on_change(lambda _: sys.exit(3), initial=True)
    assert lost.get(timeout=20) is False
    wait_until(lambda: all(handle.error for handle in handles))
    assert election.leader() is None
    assert sum("sys.exit(3)" in line for line in logged(caplog)) == 2
    wait_until(
        lambda: not any(one.name.startswith("folkmoot.sync ca") for one in threading.enumerate())
    )


STARTS = {
    "on_change": lambda cluster, **how: cluster.map("x").on_change(print, prefix="a", **how),
    "watch": lambda cluster, **how: cluster.map("x").watch().on_change(print, **how),
    "on_message": lambda cluster, **how: cluster.topic("x").on_message(print, **how),
    "view": lambda cluster, **how: cluster.map("x").cached(**how),
}


@pytest.mark.parametrize("api", ["async", "sync"])
@pytest.mark.parametrize("start", STARTS.values(), ids=STARTS)
def test_a_start_in_an_outage_logs_its_wait_and_times_out(start, api, monkeypatch, caplog):
    for module in (background, reminder):
        monkeypatch.setattr(module, "FIRST_S", 0.02)
    with socket.socket() as unserved:
        unserved.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{unserved.getsockname()[1]}"

        def begin(**how):
            if api == "sync":
                return start(cluster, **how).__enter__()
            return cluster.run(lambda: start(cluster._async, **how))

        with folkmoot.sync.open(f"folkmoot://{address}") as cluster:
            with pytest.raises(folkmoot.OperationTimeout, match=address):
                begin(timeout=0.01)
            waiting = in_thread(begin)
            wait_until(
                lambda: any("still waiting" in one and address in one for one in logged(caplog))
            )
            assert not waiting.done()
