"""What one small command may cost a server: many changes for many watchers, or a large value."""

from __future__ import annotations

import tracemalloc

import pytest

from folkmoot.core.config import LimitsConfig
from folkmoot.core.state.machine import Registry
from folkmoot.primitives import BUILTIN_MACHINES
from folkmoot.primitives._subscriptions import MISSED
from folkmoot.transport.codec import unpack
from tests.core.scratch import Client, Log


def new_log() -> Log:
    return Log(LimitsConfig(), Registry.of(BUILTIN_MACHINES))


def kinds(log: Log, client: Client) -> list[str]:
    """Return the kinds of the events that a session has not acknowledged."""
    session = log.mux.sessions.get(client.id)
    assert session is not None
    return [unpack(one)[1] for *_, events in session.events.after(0) for one in events]


@pytest.mark.parametrize("by_closing", [False, True])
def test_watchers_look_anew_where_one_entry_has_too_much_to_tell(
    monkeypatch: pytest.MonkeyPatch, by_closing: bool
) -> None:
    """Reproduces 9,000 candidacies that ended before 500 watchers, which took ten seconds."""
    monkeypatch.setattr("folkmoot.core.state.context.FLOOD_MAX", 10)
    log = new_log()
    many, successor, *watchers = (log.client() for _ in range(5))
    election = many.open("e", "election")
    for request in range(1, 101):
        many.do(election, "campaign", request, b"", 0, None)
    successor.do(election, "campaign", 1, b"", 0, None)
    for watcher in watchers:
        watcher.do(election, "subscribe", "key", "candidates")
    many.close() if by_closing else many.do(election, "resign")
    assert len(log.mux._frame.context.publications[election]) < 130, "not 300 for the watchers"
    assert [kinds(log, watcher) for watcher in watchers] == [["resync"]] * 3
    if by_closing:
        assert "grant" in kinds(log, successor), "what is kept is not left out"
    assert log.replay().digest() == log.mux.digest()


def test_a_prefix_that_too_many_watch_is_deleted_with_one_event(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("folkmoot.primitives.map_machine.EVENTS_MAX", 3)
    log = new_log()
    client = log.client()
    users = client.open("m", "map")
    client.do(users, "set_many", dict.fromkeys(["a1", "a2", "b1", "b2", "b3", "b4"], b""))
    client.do(users, "subscribe", "prefix", "")
    assert [client.do(users, "delete_prefix", prefix)[1] for prefix in "ab"] == [2, 4]
    assert kinds(log, client) == ["removed", "removed", MISSED]


def test_an_item_that_fails_again_and_again_is_in_memory_once() -> None:
    """Reproduces servers that ran out of memory: each delayed retry kept a copy of the value."""
    log = new_log()
    client = log.client()
    queue = client.open("q", "queue", attempts=0)
    item = client.do(queue, "put", bytes(100_000))
    tracemalloc.start()
    try:
        for request in range(1, 51):
            token = client.do(queue, "take", request, False)[0]
            client.do(queue, "nack", token, 1)
            log.time += 2
        taken, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert taken < 1_000_000
    log.restart()
    assert client.do(queue, "take", 99, False)[1:] == [item, 51, bytes(100_000)]
