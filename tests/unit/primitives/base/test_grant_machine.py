"""What several hold parts of, against plain lists: who holds, who waits, and who is told."""

from __future__ import annotations

from typing import Any

import hypothesis.strategies as st
import pytest
from hypothesis import settings
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from folkmoot.core.errors import LimitExceeded, NotHeld
from folkmoot.primitives.base import grant_machine as _held_machine
from folkmoot.primitives.base import grant_queue as _grant_queue
from folkmoot.primitives.locking.read_write_lock_machine import ALL, ReadWriteLockMachine
from folkmoot.primitives.locking.semaphore_machine import SemaphoreMachine
from folkmoot.testing.machine import Event
from tests.support.primitives.harness import Harness, Twins
from tests.support.sampling import scaled

SESSIONS = st.integers(1, 3)
Waiting = tuple[int, int, int, int | None]
"""Session, request, part, until."""


class HeldAgainstLists(RuleBasedStateMachine):
    """Model: the size, those who hold, and a list of those who wait.

    Sessions 1 to 3 are seats at the table: when one ends, another session takes its place.
    """

    parts: tuple[int, ...] = (1, 2, 3, 4)
    size = 4

    def make(self) -> Twins:
        return Twins(SemaphoreMachine, {"permits": self.size})

    def wanted(self, part: int) -> Any:
        """Return the argument of `acquire` for a part."""
        return part

    @initialize()
    def start(self) -> None:
        self.held = self.make()
        self.alive = {1: 1, 2: 2, 3: 3}
        self.requests = self.last_token = 0
        self.holders: dict[int, Waiting] = {}
        self.queue: list[Waiting] = []
        self.expected: list[Event] = []

    def is_free(self, part: int) -> bool:
        return sum(one[2] for one in self.holders.values()) + part <= self.size

    def grant(self, claim: Waiting, index: int) -> int:
        self.last_token = max(index, self.last_token + 1)
        self.holders[self.last_token] = claim
        return self.last_token

    def grant_next(self, index: int) -> None:
        while self.queue and self.is_free(self.queue[0][2]):
            claim = self.queue.pop(0)
            payload = [claim[1], self.grant(claim, index), None]
            self.expected.append(Event(claim[0], index, "grant", payload, keep=True))

    def settle(self) -> None:
        self.grant_next(self.held.index)
        assert self.held.take() == self.expected
        self.expected = []

    @rule(who=SESSIONS, which=st.integers(0, 3), timeout=st.sampled_from([None, None, 0, 10, 30]))
    def acquire(self, who: int, which: int, timeout: int | None) -> None:
        part, session = self.parts[which % len(self.parts)], self.alive[who]
        self.requests += 1
        answer = self.held.command(session, "acquire", self.requests, timeout, self.wanted(part))
        until = None if timeout is None else self.held.time + timeout
        if part > self.size:
            assert answer is LimitExceeded
        elif self.is_free(part) and not self.queue:
            claim = (session, self.requests, part, None)
            assert answer == self.grant(claim, self.held.index)
        else:
            assert answer == 0
            if timeout != 0:
                self.queue.append((session, self.requests, part, until))
        self.settle()

    @rule(who=SESSIONS, back=st.integers(0, 6))
    def withdraw(self, who: int, back: int) -> None:
        """Withdraw a recent request: one that waits, holds, is over, or is another's."""
        mine = self.alive[who], max(1, self.requests - back)
        there = [one for one in (*self.holders.values(), *self.queue) if one[:2] == mine]
        assert self.held.command(mine[0], "withdraw", mine[1]) is bool(there)
        self.holders = {token: one for token, one in self.holders.items() if one[:2] != mine}
        self.queue = [one for one in self.queue if one[:2] != mine]
        self.settle()

    @precondition(lambda self: self.holders)
    @rule(who=SESSIONS, place=st.integers(0, 3), name=st.sampled_from(["release", "evict", "keep"]))
    def end_or_lessen(self, who: int, place: int, name: str) -> None:
        session, token = self.alive[who], [*self.holders][place % len(self.holders)]
        claim = self.holders[token]
        if name == "keep":
            answer = self.lessen(session, token)
            if answer is None:
                self.holders[token] = (*claim[:2], 1, None)
        else:
            answer = self.held.command(session, name, token)
            if answer is not NotHeld:
                del self.holders[token]
        if name == "evict":
            payload = [claim[1], token, "evicted"]
            event = Event(claim[0], self.held.index, "ended", payload, keep=True)
            self.expected.append(event)
            assert answer is True
        else:
            assert answer is (None if claim[0] == session else NotHeld)
        self.settle()

    def lessen(self, session: int, token: int) -> Any:
        return self.held.command(session, "keep", token, 1)

    @rule(who=SESSIONS)
    def end_session(self, who: int) -> None:
        session = self.alive[who]
        self.alive[who] = session + 3
        self.held.end(session)
        self.holders = {token: one for token, one in self.holders.items() if one[0] != session}
        self.queue = [one for one in self.queue if one[0] != session]
        self.settle()

    @rule(milliseconds=st.sampled_from([1, 10, 25]))
    def advance(self, milliseconds: int) -> None:
        index, end = self.held.index, self.held.time + milliseconds
        self.held.advance(milliseconds)
        while due := [one[3] for one in self.queue if one[3] is not None and one[3] <= end]:
            index, now = index + 1, min(due)
            # At one moment deadlines fire by key; who was granted it meanwhile has none any more.
            for one in sorted(self.queue, key=lambda one: f"{one[0]}.{one[1]}"):
                if one[3] == now and one in self.queue:
                    self.queue.remove(one)
                    self.expected.append(Event(one[0], index, "timed_out", [one[1]], keep=True))
                    self.grant_next(index)
        assert self.held.index == index
        self.settle()

    @rule()
    def restart(self) -> None:
        self.held.restart()

    @invariant()
    def holders_and_queue_are_as_in_the_model(self) -> None:
        view = self.held.query(self.alive[1], "describe")
        assert view["size"] == self.size
        assert [(one[0], one[1], one[4]) for one in view["holders"]] == [
            (token, one[0], one[2]) for token, one in self.holders.items()
        ]
        assert [(one[1], one[4]) for one in view["waiters"]] == [
            (one[0], one[2]) for one in self.queue
        ]
        for token in range(max(1, self.last_token - 5), self.last_token + 2):
            assert self.held.machine.holds_grant(token) is (token in self.holders)


class SemaphoreAgainstLists(HeldAgainstLists):
    """Its size can change, and all that is free be taken."""

    def make(self) -> Twins:
        self.size, self.is_resized = 3, False
        return super().make()

    @rule(who=SESSIONS, permits=st.integers(0, 4))
    def resize(self, who: int, permits: int) -> None:
        assert self.held.command(self.alive[who], "resize", permits) == self.size
        self.size, self.is_resized = permits, True
        for one in [one for one in self.queue if one[2] > permits]:
            self.queue.remove(one)
            payload = [one[1], 0, "resized"]
            event = Event(one[0], self.held.index, "ended", payload, keep=True)
            self.expected.append(event)
        self.settle()

    @rule(who=SESSIONS)
    def drain(self, who: int) -> None:
        self.requests += 1
        free = self.size - sum(one[2] for one in self.holders.values())
        answer = self.held.command(self.alive[who], "drain", self.requests)
        if free > 0 and not self.queue:
            claim = (self.alive[who], self.requests, free, None)
            assert answer == [self.grant(claim, self.held.index), free]
        else:
            assert answer == [0, 0]
        self.settle()

    @invariant()
    def idle_is_when_nothing_is_there(self) -> None:
        busy = self.holders or self.queue or self.is_resized
        assert self.held.machine.idle() is not bool(busy)


class ReadWriteLockAgainstLists(HeldAgainstLists):
    """A reader holds 1, and a writer all."""

    parts = (1, ALL, 1, 1)
    size = ALL

    def make(self) -> Twins:
        return Twins(ReadWriteLockMachine)

    def wanted(self, part: int) -> Any:
        return part == ALL

    def lessen(self, session: int, token: int) -> Any:
        return self.held.command(session, "downgrade", token)

    @invariant()
    def a_writer_is_alone(self) -> None:
        assert len(self.holders) <= 1 or all(one[2] == 1 for one in self.holders.values())


TestSemaphore = pytest.mark.slow(SemaphoreAgainstLists.TestCase)
TestReadWriteLock = pytest.mark.slow(ReadWriteLockAgainstLists.TestCase)
TestSemaphore.settings = TestReadWriteLock.settings = settings(
    max_examples=scaled(30, 100), stateful_step_count=30
)


def test_grants_to_many_waiters_are_split_across_entries(monkeypatch: pytest.MonkeyPatch) -> None:
    """10,000 who wait to read are not one piece of work: the next entries go on."""
    monkeypatch.setattr(_held_machine, "GRANTED_MAX", 3)
    lock = Harness(ReadWriteLockMachine)
    lock.command(9, "subscribe", "prefix", "")
    token = lock.command(1, "acquire", 1, None, True)
    for session in range(2, 10):
        lock.command(session, "acquire", 1, None)
    lock.take()
    lock.command(1, "release", token)
    told = [event for event in lock.take() if event.kind == "grant"]
    assert [event.session for event in told] == [2, 3, 4]
    assert lock.command(1, "acquire", 2, 0) == 0, "nobody passes those who wait"
    lock.restart()
    lock.advance(0)
    assert [event.session for event in lock.take() if event.kind == "grant"] == [5, 6, 7, 8, 9]


def test_the_number_of_holders_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_grant_queue, "HOLDERS_MAX", 3)
    lock = Harness(ReadWriteLockMachine)
    for request in (1, 2, 3):
        assert lock.command(1, "acquire", request, None)
    with pytest.raises(LimitExceeded, match="3 claims hold already"):
        lock.command(2, "acquire", 1, None)


def test_an_expired_ttl_revokes_a_grant_once_and_waits_for_its_release() -> None:
    """Nobody else has it before it is given back, however long that takes."""
    semaphore = Twins(SemaphoreMachine)
    token = semaphore.command(1, "acquire", 1, None, 1, 10)
    semaphore.command(2, "acquire", 1, None)
    semaphore.advance(9)
    assert semaphore.command(1, "extend", token, 20) is None
    assert semaphore.command(2, "extend", token, 20) is NotHeld
    semaphore.restart()
    semaphore.advance(19)
    assert semaphore.take() == []
    semaphore.advance(1)
    (asked,) = semaphore.take()
    assert (asked.session, asked.kind, asked.payload) == (1, "revoked", [1, token, "ttl"])
    assert semaphore.command(1, "extend", token, 20) is NotHeld
    semaphore.restart()
    semaphore.advance(1000)
    assert semaphore.take() == []
    semaphore.command(1, "release", token)
    assert [event.session for event in semaphore.take()] == [2]
    assert not semaphore.continued.deadlines
