"""Entries that a leader of 0.1.0 wrote do what they did then, where later rules differ."""

from __future__ import annotations

import pytest

from folkmoot.core.config import LimitsConfig
from folkmoot.core.protocol.batch import Group, Kind
from folkmoot.core.state.machine import Registry
from folkmoot.primitives import BUILTIN_MACHINES
from folkmoot.primitives.base.grant_queue import GrantQueue
from folkmoot.primitives.locking.lock_machine import LockMachine
from tests.support.core.scratch import Log, named


@pytest.fixture(params=["0.1.0", "0.1.0, restored", "upgraded", "upgraded, restored"])
def era(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def log(era: str) -> Log:
    log = Log(LimitsConfig(), Registry.of(BUILTIN_MACHINES))
    log.batch(Group(Kind.INITIALIZE, 1, b""))
    if "upgraded" in era:
        log.initialize()
    if "restored" in era:
        log.restart()
    return log


def test_keys_that_expire_together(log: Log, era: str) -> None:
    log.client().do(named("m", "map"), "set_many", {str(n): b"" for n in range(1500)}, 10)
    log.tick(20)
    assert (log.query(named("m", "map"), "size") == 0) is ("0.1.0" in era)


def test_a_session_that_ends_with_many_locks(log: Log, era: str) -> None:
    client = log.client()
    client.send(*([named(str(n), "lock"), "acquire", [n, None]] for n in range(500)))
    client.close()
    assert (not log.mux.sessions.leaving) is ("0.1.0" in era)


def test_a_session_that_ends_with_many_watched_counters(log: Log, era: str) -> None:
    """Reproduces lost writes: a counter was collected a batch early, and made anew with another
    id than the one that later entries name. The figures are those of 0.1.0.
    """
    client = log.client()
    for at in range(0, 5000, 1000):
        client.low_water = client.sequence
        names = [named(str(number), "counter") for number in range(at, at + 1000)]
        client.send(*([name, "subscribe", ["prefix", ""]] for name in names))
    client.close()
    assert len(log.mux.directory.resources) == (454 if "0.1.0" in era else 4727)


def test_a_lock_whose_tokens_ran_ahead_is_collected(log: Log, era: str) -> None:
    """Later entries name the one that is made in its place by another id."""
    client = log.client()
    client.do(named("l", "lock"), "acquire", 1, None)
    resource = log.mux.directory.named("l")
    assert resource is not None
    assert isinstance(resource.machine, LockMachine)
    resource.machine._grants.tokens.last = 1000
    client.close()
    assert (log.mux.directory.named("l") is None) is ("0.1.0" in era)


def test_a_lock_that_was_saved_during_its_delay_is_granted_to_nobody() -> None:
    lock = LockMachine({"lock_delay_ms": 500})
    lock.restore([1500, [7, 7, []], []])
    assert lock.snapshot() == [[1500, [0, 7, 7, [], []]], []]


def test_a_holder_that_was_promoted_is_so_no_longer() -> None:
    queue = GrantQueue()
    queue.restore([7, 9, [[7, 2, 1, 100, None, 0, 1, 9, b""]]])
    assert queue.snapshot() == [1, 7, 9, [(7, 2, 1, 100, None, 0, 9, b"", 1, 0)], []]
