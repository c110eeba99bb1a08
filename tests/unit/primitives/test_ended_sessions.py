"""What primitives do where sessions end, and resources come and go with them: on a log."""

from __future__ import annotations

import pytest

from folkmoot.core.config import LimitsConfig
from folkmoot.core.protocol.choice import CHOICES_MAX, NUMBER_BITS
from folkmoot.core.state.applying import context
from folkmoot.core.state.machine import Registry
from folkmoot.core.state.work_budget import CLEANUP_WORK_MAX
from folkmoot.primitives import BUILTIN_MACHINES
from tests.support.core.scratch import Log


@pytest.fixture
def log() -> Log:
    return Log(LimitsConfig(), Registry.of(BUILTIN_MACHINES))


def test_a_barrier_does_not_count_a_party_whose_session_has_ended(
    log: Log, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Reproduces a barrier for two that opened for one: it had not heard of the end yet."""
    monkeypatch.setattr(
        context, "HOOK_WORK", CLEANUP_WORK_MAX // 3 + 1
    )  # three hear of it in a batch
    for barrier, wait in (("barrier", "wait"), ("double_barrier", "enter")):
        gone, again, other = log.client(), log.client(), log.client()
        for number in range(9):
            gone.do(0, "open", f"{barrier} {number}", "counter", 1, {})
        where = [barrier, barrier, 1, {"parties": 2}]
        gone.do(where, wait, 1)
        gone.close()
        assert log.mux.sessions.leaving
        again.do(where, wait, 1)
        assert not [one for one in again.events() if one[3] == "done"]
        resource = log.mux.directory.named(barrier)
        assert resource is not None
        assert log.query(resource.id, "describe")["waiting"] == 1
        while log.mux.sessions.leaving:
            log.tick()
        other.do(where, wait, 1)
        assert [one for one in again.events() if one[3] == "done"]


@pytest.mark.parametrize("kind", ["semaphore", "read_write_lock"])
def test_tokens_rise_although_the_resource_was_made_anew(log: Log, kind: str) -> None:
    """Reproduces a grant whose token every receiver refused: many at once had run ahead."""
    where = ["s", kind, 1, {"permits": 100} if kind == "semaphore" else {}]

    def claim(request: int, part: int) -> list[object]:
        is_many = part > 1
        return [request, None, part] if kind == "semaphore" else [request, None, is_many]

    first, second = log.client(), log.client()
    first.do(where, "acquire", *claim(1, 100))
    for request in range(1, 101):
        second.do(where, "acquire", *claim(request, 1))
    first.close()
    tokens = [one[4][1] for one in second.events() if one[3] == "grant"]
    assert len(tokens) == 100
    second.close()
    _, token, _ = log.client().do(where, "acquire", *claim(1, 1))
    assert token > max(tokens)


@pytest.mark.heavy
def test_a_choice_is_remembered_until_it_is_over(log: Log) -> None:
    """Also by a server that was restored behind it, and not for ever."""
    client, lock, other = log.client(), ["a", "lock", 1, {}], ["b", "lock", 1, {}]

    def acquire(where: list[object], choice: int) -> int:
        token: int = client.do(where, "acquire", choice << NUMBER_BITS | log.mux.index, 0)[1]
        return token

    assert acquire(lock, 1)
    assert not acquire(other, 1)
    assert acquire(lock, 2) == 0
    log.restart()
    assert not acquire(other, 1)
    log.restart()
    client.do(0, "choice_over", 1)
    log.restart()
    assert acquire(other, 1)
    session = log.mux.sessions.get(client.id)
    assert session is not None
    for choice in range(3, CHOICES_MAX + 10):
        acquire([f"lock {choice}", "lock", 1, {}], choice)
    log.restart()
    session = log.mux.sessions.get(client.id)
    assert session is not None
    assert tuple(session.choices) == tuple(range(10, CHOICES_MAX + 10))
    assert log.replay().digest() == log.mux.digest()
