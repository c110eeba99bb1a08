"""A loss, or a signal's exception, at the worst moment: nothing hangs, and nothing stays held."""

from __future__ import annotations

import asyncio
import gc
import itertools
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any

import anyio
import anyio.lowlevel
import pytest

import folkmoot
import folkmoot.sync
from folkmoot.client.session.requests import Ending
from folkmoot.sync.generated import Cluster
from folkmoot.sync.runtime import statement, thread
from tests.support.polling import wait_until
from tests.support.sync.interruptions import started, strike

WITHIN_S = 5


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with folkmoot.sync.open("memory://") as cluster:
        yield cluster
    while gc.collect():  # what the frames of its errors have kept is not for the next test
        pass


def revoke(grant: folkmoot.sync.Grant) -> None:
    """As the end of its ttl does. In the event loop."""
    grant._async._claim.revoke(Ending("ttl"))


def test_a_call_ends_whose_lock_is_lost_before_its_first_step(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    start, counter = thread.Call.start, cluster.counter("n")

    def work() -> None:
        with cluster.lock("l") as held:

            def start_and_lose(call: thread.Call[Any]) -> None:
                monkeypatch.undo()
                start(call)
                revoke(held)

            monkeypatch.setattr(thread.Call, "start", start_and_lose)
            counter.add(1)

    with pytest.raises(folkmoot.LockLost):
        started(work).result(WITHIN_S)
    assert cluster.lock("l").describe().holder is None
    assert counter.get() == 0


def test_a_release_is_sent_though_ctrl_c_comes_before_its_first_step(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    grant, loop = cluster.lock("l").acquire(), thread.this_process().start()

    def interrupted(_: object) -> None:
        monkeypatch.undo()
        raise KeyboardInterrupt

    monkeypatch.setattr(thread.Call, "wait", interrupted)
    loop.pause()
    with pytest.raises(KeyboardInterrupt):
        grant.release()
    loop.resume()
    assert cluster.lock("l").describe().holder is None


def test_a_read_waits_for_an_interrupted_one_that_cannot_end_at_once(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Reproduces a cursor that skipped a message after Ctrl-C, and acknowledged it."""
    values = iter("ab")

    async def shielded(_: object) -> str:
        with anyio.CancelScope(shield=True):
            for _ in range(20):
                await anyio.lowlevel.checkpoint()
        return next(values)

    def interrupted(_: object) -> None:
        monkeypatch.setattr(thread.Call, "wait", go_on)
        raise KeyboardInterrupt

    def go_on(call: thread.Call[Any]) -> Any:
        loop.resume()
        return wait(call)

    loop, wait = thread.this_process().start(), thread.Call.wait
    with cluster.topic("t").subscribe() as messages:
        monkeypatch.setattr(type(messages._async), "__anext__", shielded)
        loop.pause()
        monkeypatch.setattr(thread.Call, "wait", interrupted)
        with pytest.raises(KeyboardInterrupt):
            next(messages)
        read: list[object] = [next(messages), next(messages)]
    assert read == ["a", "b"]


@pytest.mark.heavy
@pytest.mark.parametrize("job_ends", ["in a call", "by check", "when told"])
def test_a_worker_under_a_lock_ends_with_it(cluster: Cluster, job_ends: str) -> None:
    """Reproduces `run` that took the loss for a failed job, and went on without the lock."""
    jobs, begun = cluster.queue("jobs", attempts=1), threading.Event()
    jobs.put("film")

    def job(held: folkmoot.sync.Grant, task: folkmoot.sync.Task[str]) -> None:
        begun.set()
        if job_ends == "in a call":
            cluster.counter("never").wait_for(at_least=1)
        assert task.lost.wait(WITHIN_S)
        if job_ends == "by check":
            held.check()

    def work() -> None:
        with cluster.lock("l") as held:
            jobs.run(partial(job, held))

    working = started(work)
    assert begun.wait(WITHIN_S)
    while job_ends == "in a call" and not cluster.counter("never").describe().waiting:
        pass
    cluster.lock("l").break_lock()
    with pytest.raises(folkmoot.LockLost):
        working.result(WITHIN_S)
    with jobs.take(timeout=0) as task:
        assert task.attempt == 1


@pytest.mark.heavy
@pytest.mark.parametrize("inner", ["schedule", "election", "modify"])
def test_a_function_that_goes_on_after_the_loss_around_it_counts_for_nothing(
    cluster: Cluster, inner: str
) -> None:
    def function(_: object) -> int:
        with suppress(folkmoot.LockLost):
            cluster.counter("never").wait_for(at_least=1)
        return 1

    runs: dict[str, Callable[[], object]] = {
        "schedule": lambda: cluster.schedule("s", every=0.01).run(function),
        "election": lambda: cluster.election("e").run(function),
        "modify": lambda: cluster.map("m", int).modify("k", function),
    }
    returned = []

    def work() -> None:
        with cluster.lock("l"):
            returned.append(runs[inner]())

    working = started(work)
    while not cluster.counter("never").describe().waiting:
        assert not working.done(), working.result()
    cluster.lock("l").break_lock()
    with pytest.raises(folkmoot.LockLost):
        working.result(WITHIN_S)
    assert not returned
    assert not cluster.map("m").contains("k")


def test_a_second_loss_does_not_pass_a_leadership_on_while_its_function_runs(
    cluster: Cluster,
) -> None:
    election = cluster.election("e")

    async def lose(grant: folkmoot.sync.Grant) -> None:
        revoke(grant)

    def lead(held: folkmoot.sync.Grant, term: folkmoot.sync.Term[Any]) -> None:
        for grant in (term, held):
            started(partial(thread.run, partial(lose, grant))).result(WITHIN_S)
            leaders.append(started(election.leader).result(WITHIN_S))

    leaders: list[object] = []
    with pytest.raises(folkmoot.LockLost), cluster.lock("l") as held:
        election.run(partial(lead, held))
    assert len(leaders) == 2
    assert None not in leaders
    assert election.leader() is None


def test_ctrl_c_in_a_function_that_is_deposed_ends_the_campaign(cluster: Cluster) -> None:
    election, terms = cluster.election("e"), []

    def lead(term: folkmoot.sync.Term[Any]) -> None:
        terms.append(term)
        if len(terms) == 1:
            started(lambda: election.evict(term.number))
            assert term.lost.wait(WITHIN_S)
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        election.run(lead)


def test_a_job_that_has_ended_is_not_kept(cluster: Cluster) -> None:
    """Reproduces a worker that kept each item that it had ever worked on."""
    jobs = cluster.queue("jobs")
    for number in range(3):
        jobs.put(number)

    def job(task: folkmoot.sync.Task[int]) -> None:
        if task.value == 2:
            raise RuntimeError("the last")

    with pytest.raises(RuntimeError, match="the last"):
        jobs.run(job, ends_on_error=True)
    cluster.election("e").run(lambda term: None)
    assert not cluster.session().cluster.client.guarding


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*was never entered:RuntimeWarning")
@pytest.mark.parametrize(
    "form", ["with", "hold", "exclusive", "locks", "lead", "join", "cursor", "revoked"]
)
def test_nothing_stays_held_wherever_a_signal_strikes(cluster: Cluster, form: str) -> None:
    lock, group, topic = cluster.lock("l"), cluster.group("g"), cluster.topic("t")
    election, client = cluster.election("e"), cluster.session().cluster.client
    makers: dict[str, Callable[[], Any]] = {
        "with": lambda: lock,
        "locks": lambda: cluster.locks("l", "m"),
        "lead": election.lead,
        "join": lambda: group.join("me"),
        "cursor": lambda: topic.cursor("c"),
    }

    async def lose(grant: folkmoot.sync.Grant) -> None:
        revoke(grant)

    def body() -> None:
        with suppress(folkmoot.LockLost), makers.get(form, lock.hold)() as held:
            if form == "revoked":
                thread.run(partial(lose, held), is_interruptible=False)

    function = cluster.exclusive("l")(lambda: None) if form == "exclusive" else body
    function()
    for moment in itertools.count():
        raised = strike(function, moment)  # kept, as who reports it does
        looks = (not group.members() and not client.guard_count for _ in range(200))
        assert sum(itertools.islice(filter(None, looks), 3)) == 3, f"at {moment}: {raised!r}"
        if raised is None:
            break
    assert moment > 20
    assert not lock._held
    assert not client.guarding


def pass_through(manager):
    with manager:
        pass


@pytest.mark.slow
def test_a_party_leaves_a_double_barrier_wherever_a_signal_strikes(cluster):
    barrier = cluster.double_barrier("b", parties=1)
    pass_through(barrier)
    for moment in itertools.count():
        raised = strike(partial(pass_through, barrier), moment)
        barrier.enter(timeout=WITHIN_S)  # waits for the previous round to end
        barrier.leave()
        if raised is None:
            break
    assert moment > 20


def test_an_interrupted_exit_leaves_the_other_parties_of_a_double_barrier_inside(
    cluster, monkeypatch
):
    barrier = cluster.double_barrier("b", parties=2)
    other = started(barrier.enter)

    def interrupted(_):
        monkeypatch.undo()
        raise KeyboardInterrupt

    with suppress(KeyboardInterrupt), barrier:
        other.result(WITHIN_S)
        monkeypatch.setattr(thread.Call, "wait", interrupted)
    assert min(barrier.describe().inside for _ in range(5)) == 1


def test_an_exit_that_its_cleanup_overtakes_leaves_the_other_parties_inside(cluster):
    """After a second interrupt, the exit is not cancelled, and can run after the cleanup."""

    async def overtake(barrier):
        for _ in range(2):
            await barrier._abandon_party(party)
        await barrier.__aexit__(KeyboardInterrupt, KeyboardInterrupt(), None)

    barrier = cluster.double_barrier("b", parties=2)
    other = started(barrier.enter)
    party = thread.run(barrier._async._enter_party)
    other.result(WITHIN_S)
    thread.run(partial(overtake, barrier._async))
    assert barrier.describe().inside == 1


@pytest.mark.slow
def test_a_handover_ends_or_never_begins_wherever_a_signal_strikes(tmp_path):
    with folkmoot.sync.open(url := f"shared://{tmp_path}/data") as successor:
        successor.wait_ready()
        for moment in itertools.count():
            with folkmoot.sync.open(url) as old:
                grant, offers = old.lock("l").acquire(timeout=WITHIN_S), []

                def hand_over(manager, offers=offers):
                    with manager as offer:
                        offers += [offer]

                raised = strike(partial(hand_over, old.hand_over()), moment)
                thread.run(anyio.lowlevel.checkpoint)  # waits for an interrupted call
                if offers:
                    wait_until(lambda: old.state is folkmoot.ConnectionState.CLOSED)
                    successor.take_over(offers[0])
                if not grant.held:
                    successor.lock("l").acquire(timeout=WITHIN_S).release()
            if raised is None:
                break
    assert moment > 20


@pytest.mark.heavy
def test_a_lock_can_be_requested_again_right_after_ctrl_c(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The interrupted request may still be open when the next one reaches the event loop."""
    lock, loop, wait = cluster.lock("l"), thread.this_process().start(), thread.Call.wait

    def interrupted(_: object) -> None:
        monkeypatch.setattr(thread.Call, "wait", go_on)
        raise KeyboardInterrupt

    def go_on(call: thread.Call[Any]) -> Any:
        loop.resume()
        return wait(call)

    loop.pause()
    monkeypatch.setattr(thread.Call, "wait", interrupted)
    with pytest.raises(KeyboardInterrupt):
        lock.acquire()
    with lock as grant:
        assert grant.held


@pytest.mark.heavy
@pytest.mark.parametrize("name", ["lock", "mutex"])
def test_a_lock_is_free_right_after_an_interrupted_acquisition(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, name: str
) -> None:
    """The grant has arrived when the signal does, and the next call must not overtake its undo."""
    lock, wait = getattr(cluster, name)("job"), thread.Call.wait
    with lock:
        pass

    def interrupted(call: thread.Call[Any]) -> None:
        wait(call)
        monkeypatch.undo()
        raise KeyboardInterrupt

    for _ in range(20):
        monkeypatch.setattr(thread.Call, "wait", interrupted)
        with pytest.raises(KeyboardInterrupt), lock:
            pass
        assert lock.acquire(timeout=0)
        lock.release()
    assert not caplog.records


@pytest.mark.heavy
@pytest.mark.parametrize("turns", range(4))
def test_a_lock_is_free_right_after_two_interrupted_acquisitions(
    cluster: Cluster, turns: int
) -> None:
    """The second one waits for the first, and the next call has to wait for both."""
    lock, caller = cluster.lock("job")._async, thread.this_caller()
    loop = thread.this_process().thread
    arguments = caller, loop, lock.acquire, lambda grant: grant.release(), []
    calls = [thread.Call(*arguments, is_interruptible=True) for _ in range(3)]

    async def interrupt_twice() -> None:
        for call in calls[:2]:
            call.start()
            for _ in range(turns):
                await anyio.lowlevel.checkpoint()
            call.abandon()
        calls[2].start()

    thread.run(interrupt_twice)
    assert calls[2].wait().held


def test_a_call_waits_for_a_release_that_an_undo_posts_after_it(cluster):
    """The event loop takes the call, the release and the end of the undo in one round."""
    released, loop, caller = [], thread.this_process().thread, thread.this_caller()

    async def release():
        released.append(True)

    async def look():
        return bool(released)

    async def undo(_):
        loop.post(following.start)
        thread.run_later(release)

    call = thread.Call(caller, loop, anyio.lowlevel.checkpoint, undo, [], is_interruptible=True)
    following = thread.Call(caller, loop, look, None, [], is_interruptible=True)
    loop.post(call.start)
    call.wait()
    loop.post(call.abandon)
    assert following.wait()


@pytest.mark.parametrize("is_stuck", [False, True])
def test_a_call_waits_for_the_undo_of_an_interrupted_one_but_not_forever(
    cluster, monkeypatch, is_stuck
):
    monkeypatch.setattr("folkmoot.sync.runtime.call._UNDO_TIMEOUT_S", 0.01 if is_stuck else 60)
    undone, resume = [], thread.evaluate(asyncio.Event)

    async def undo(_):
        await (resume.wait() if is_stuck else anyio.sleep(0.05))
        undone.append(True)

    async def look():
        resume.set()
        return bool(undone)

    loop = thread.this_process().thread
    function = anyio.lowlevel.checkpoint
    call = thread.Call(thread.this_caller(), loop, function, undo, [], is_interruptible=True)
    loop.post(call.start)
    call.wait()
    loop.post(call.abandon)
    assert thread.run(look) is not is_stuck


def test_no_finalizer_runs_after_a_block(cluster):
    """Python discards the exception that a signal handler raises in a finalizer."""
    lock, called = cluster.lock("job"), []
    with (guarded := lock.hold()):
        pass
    sys.setprofile(lambda frame, event, _: event == "call" and called.append(frame.f_code.co_name))
    del guarded
    sys.setprofile(None)
    assert "__del__" not in called


def test_an_interrupted_statement_is_forgotten_quietly(cluster):
    """The interrupt comes before its watcher was hashed, and the watcher outlives the statement."""

    class Entered:
        @statement.watched
        def __exit__(self, *_):
            pass

    def interrupt(frame, event, function):
        if event == "c_return" and function.__name__ == "append":
            kept.append(frame.f_locals["watcher"])
            raise KeyboardInterrupt

    entered, kept = Entered(), []
    found = entered.__exit__
    with suppress(KeyboardInterrupt):
        sys.setprofile(interrupt)
        statement.unless_left(entered)
    with cluster.lock("job"):  # an empty table would not hash the key
        del found
    assert kept[0]() is None  # pytest fails the test if its callback has raised
