"""Random programs over `folkmoot.sync` find nothing, and notice planted bugs."""

from __future__ import annotations

import itertools
import sys
import time
import weakref
from collections.abc import Iterator
from contextlib import ExitStack, suppress

import pytest

from folkmoot.client.session.claim_states import State
from folkmoot.sync.direct.lender import LoanPolicy
from folkmoot.sync.direct.loan import Loan
from tests.search.programs import blocking, blocking_calls, blocking_readers
from tests.search.programs.blocking import Plan, Program, Rival
from tests.search.programs.run import Wrong
from tests.support.sampling import scaled

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="no shared://")
on_linux = pytest.mark.skipif(sys.platform != "linux", reason="the direct path needs epoll")
SLOW_FAULTS = ("disconnect", "expire")
"""The client waits before it connects again."""

LONG_STEPS = {"new_name", "typed_value", *blocking_calls.STEPS} - {
    "awaited_lock",
    "rejected_transaction",
}


@pytest.fixture(scope="module")
def rival(request) -> Iterator[Rival]:
    with blocking.serving(getattr(request, "param", "shared")) as found:
        yield found


with_tls = pytest.mark.parametrize("rival", ["token"], indirect=True)


def test_programs_find_nothing(rival: Rival) -> None:
    for seed in range(scaled(10, 100)):
        blocking.run(rival, seed)


@with_tls
def test_programs_find_nothing_over_tls(rival: Rival) -> None:
    for seed in range(100, 100 + scaled(4, 100)):
        blocking.run(rival, seed)


def test_a_program_outlasts_a_holder_that_closes_its_event_loop(rival: Rival) -> None:
    plan = Plan(steps=("hold", "with_mutex"), faults=("time limit",), has_closed_loop=True)
    blocking.run(rival, 0, plan)


def read(rival: Rival, source: str, form: str, steps: tuple[str, ...], ending: str) -> None:
    reading = blocking_readers.Plan(source=source, form=form, steps=steps, ending=ending)
    blocking.run(rival, 0, Plan(steps=(), faults=(), length=0, reading=reading))


@pytest.mark.parametrize("source", ["map", "topic"])
@pytest.mark.parametrize("form", blocking_readers.STEPS)
def test_a_reader_survives_every_step_and_ending(rival: Rival, source: str, form: str) -> None:
    for number, ending in enumerate(blocking_readers.ENDINGS):
        read(rival, source, form, () if number else blocking_readers.STEPS[form], ending)


def _keep_offering(reader) -> None:
    if reader._open_offer is not None:
        reader._remove_taken(reader._open_offer.count_taken())
    reader._open_offer = None


KEPT_OFFER = "primitives.watching.reader.Reader._withdraw_offer", _keep_offering
UNCOUNTED = "primitives.watching.read_ahead.ReadAheadBatch.count_taken", lambda _: 0
UNCHECKED = "sync.proxy._can_skip_loop", lambda _: True
LOOP_REVISION = "sync.reader.Messages.revision", property(lambda self: self._async.revision)


@pytest.mark.parametrize(
    ("bug", "plan", "noticed"),
    [
        (KEPT_OFFER, ("map", "callback", (), "close_reader"), "after close_reader"),
        (KEPT_OFFER, ("map", "iterator", (), "expire"), "instead of a Resync"),
        (UNCOUNTED, ("map", "iterator", (), "overflow"), "instead of event"),
        (UNCHECKED, ("topic", "iterator", ("lose_grant",), "delete"), "without the grant"),
        (LOOP_REVISION, ("topic", "iterator", ("resume",), "delete"), "resumed at|after reading"),
    ],
    ids=["close", "resync", "overflow", "grant", "revision"],
)
def test_a_planted_bug_in_reading_ahead_is_noticed(rival, monkeypatch, bug, plan, noticed) -> None:
    monkeypatch.setattr(f"folkmoot.{bug[0]}", bug[1])
    with pytest.raises(Wrong, match=noticed):
        read(rival, *plan)


def lend(program: Program, step: str) -> None:
    """Repeat a step until the event loop has lent its session."""
    session = (program.mutex._lock if step == "with_mutex" else program.lock)._session
    while True:
        program.take_step(step)
        session.loan_policy._pause = session.loan_policy._pause_left = 0
        for _ in range(20):
            if session.loan_policy.loan is not None:
                return
            time.sleep(0.0002)


@on_linux
@pytest.mark.parametrize(
    ("step", "fault"),
    [
        *itertools.product(["write", "with_lock"], ["time limit", "call", "disconnect"]),
        *itertools.product(["overwrite_and_read", "hold", "with_mutex"], ["time limit"]),
        *itertools.product(["new_name", "typed_value"], ["time limit", "call"]),
        *itertools.product(blocking_calls.STEPS, ["time limit"]),
        *itertools.product(["awaited_lock", "modify", "transaction", "both_locks"], ["call"]),
        *itertools.product(["awaited_job", "job", "rate_permit"], ["wake"]),
        *itertools.product(["awaited_lock", "transaction"], ["disconnect", "expire"]),
        ("awaited_lock", "evict"),
        ("read", "wake"),
        ("acquire", "evict"),
        ("with_lock", "expire"),
    ],
)
def test_a_fault_at_every_point_of_the_direct_path(rival: Rival, step: str, fault: str) -> None:
    strike_at_every_point(rival, step, fault, lend)


@on_linux
@with_tls
@pytest.mark.parametrize(
    ("step", "fault"),
    [
        *itertools.product(["write", "with_lock"], ["time limit", "call", "disconnect"]),
        *itertools.product(["read", "awaited_lock", "transaction", "job"], ["time limit"]),
        *itertools.product(["read", "awaited_lock"], ["wake"]),
        ("write", "fork"),
        ("with_lock", "expire"),
    ],
)
def test_a_fault_at_every_point_over_tls(rival: Rival, monkeypatch, step: str, fault: str) -> None:
    monkeypatch.setattr("folkmoot.sync.direct.secure_loan.TLS_WAITS", 1)
    strike_at_every_point(rival, step, fault, lend)


@pytest.mark.parametrize(
    ("step", "fault"),
    [
        *itertools.product(["write"], ["time limit", "call", "fork", "disconnect", "expire"]),
        *itertools.product(["overwrite_and_read", "typed_value"], ["time limit", "call"]),
        *itertools.product(["timed_write", "rejected_write", "batch"], ["time limit"]),
        *itertools.product(["fenced_write"], ["time limit", "evict", "expire"]),
    ],
)
def test_a_fault_at_every_point_without_a_loan(rival: Rival, monkeypatch, step, fault) -> None:
    monkeypatch.setattr(LoanPolicy, "want", _nothing)
    strike_at_every_point(rival, step, fault, Program.take_step)


def strike_at_every_point(rival: Rival, step: str, fault: str, prepare) -> None:
    with blocking.program(rival, 0, Plan(steps=(step,), faults=(fault,))) as program:
        program.random.random = lambda: 1.0  # each step takes the same route
        program.random.choice = lambda choices: choices[0]
        stride = 15 if fault in SLOW_FAULTS else scaled(4, 1) if step in LONG_STEPS else 1
        for point in itertools.count(0, scaled(3, 1) * stride):
            prepare(program, step)
            struck = program.counts[fault]
            program.take_step(step, fault, point)
            if program.counts[fault] == struck:
                break
            if fault in blocking.INTERRUPTS:
                program.audit()
            assert not program.problems, f"at point {point}"
        program.audit()
    assert point > 20


def _nothing(*_: object) -> None:
    pass


@on_linux
@pytest.mark.parametrize(
    ("name", "planted", "step", "fault", "noticed"),
    [
        ("locks.DirectAcquire.abandon", _nothing, "hold", "ctrl-c", "left over|reentrant"),
        ("locks._RELEASED", (State.HELD, None), "hold", "wake", "both held|left over"),
    ],
    ids=["abandon", "release"],
)
def test_a_planted_bug_is_noticed(rival, monkeypatch, name, planted, step, fault, noticed) -> None:
    monkeypatch.setattr(f"folkmoot.sync.direct.{name}", planted)
    monkeypatch.setattr(Program, "rest_s", 0.2)

    def sweep() -> None:
        with blocking.program(rival, 0, Plan(steps=(step,), faults=(fault,))) as program:
            program.random.choice = lambda choices: choices[0]
            for point in itertools.takewhile(lambda _: not program.problems, range(0, 300, 5)):
                lend(program, step)
                program.take_step(step, fault, point)
                program.audit()

    with pytest.raises(Wrong, match=noticed):
        sweep()


@on_linux
@pytest.mark.every_run
def test_a_grant_is_no_longer_held_when_its_release_reaches_the_server(rival, monkeypatch) -> None:
    commit, seen = Loan.commit, []
    with blocking.program(rival, 0, Plan(steps=("hold",), faults=())) as program:
        while not seen:  # the event loop may wake, and send the release itself
            lend(program, "hold")
            with monkeypatch.context() as patch, program.lock.hold() as grant:
                patch.setattr(
                    Loan, "commit", lambda *args: seen.append(grant.held) or commit(*args)
                )
    assert seen == [False]


@pytest.mark.every_run
def test_an_interrupt_that_a_finalizer_discards_keeps_no_resource_open(rival) -> None:
    def interrupted(_lock):
        raise blocking.TimeLimit

    with blocking.program(rival, 0, Plan(steps=(), faults=())) as program:
        lock = program.cluster.lock(program.prefix + "fresh/1")
        lock.acquire().release()
        weakref.finalize(set(), interrupted, lock)
        del lock
        assert len(program.dropped) == 1
        program.audit()


@pytest.mark.every_run
def test_a_block_that_lost_its_grant_leaves_no_finalizer_to_discard_an_interrupt(rival) -> None:
    with blocking.program(rival, 0, Plan(steps=(), faults=())) as program:
        with suppress(*blocking.LOSSES), ExitStack() as stack:
            grant = stack.enter_context(program.lock.hold())
            program.strike("evict")
            assert grant.lost.wait(blocking.WITHIN_S)
        assert not grant._forgotten.alive
