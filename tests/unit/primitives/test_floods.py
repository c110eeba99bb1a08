"""What one small command may cost a server: many changes for many watchers, or a large value."""

from __future__ import annotations

from random import Random

import pytest

from folkmoot.core.config import LimitsConfig
from folkmoot.core.protocol.codec import unpack
from folkmoot.core.state.machine import Context, Machine, Registry, command
from folkmoot.primitives import BUILTIN_MACHINES
from folkmoot.primitives.watching.subscription_table import MISSED
from tests.support.core.scratch import Client, Log
from tests.support.state.transactions import new_log, together

pytestmark = pytest.mark.slow


def kinds(log: Log, client: Client) -> list[str]:
    """Return the kinds of the events that a session has not acknowledged."""
    session = log.mux.sessions.get(client.id)
    assert session is not None
    return [unpack(one)[1] for *_, events in session.events.after(0) for one in events]


@pytest.mark.parametrize(
    ("limits", "flood"),
    [({}, 200_000), ({}, 15), ({"session_events_max": 16}, 99), ({"kept_bytes_max": 1 << 14}, 99)],
)
def test_a_bulk_write_leaves_the_same_state_as_key_by_key(monkeypatch, limits, flood):
    """Earlier releases apply it key by key."""
    monkeypatch.setattr("folkmoot.core.state.applying.outbox.BATCH_EVENTS_MAX", flood)

    def states():
        log, random = Log(LimitsConfig(**limits), Registry.of(BUILTIN_MACHINES)), Random(1)
        clients = [log.client() for _ in range(3)]
        m, context = clients[0].open("m", "map"), log.mux._frame.context
        for _ in range(100):
            where = random.choice([("prefix", ""), ("prefix", "a"), ("key", "b1")])
            random.choice(clients).do(m, random.choice(["subscribe", "unsubscribe"]), *where)
            keys = [random.choice("aaaaaaab") + str(n) for n in random.sample(range(12), 7)]
            values = dict.fromkeys(keys, bytes(random.choice([0, 200])))
            clients[0].do(m, "set_many", values, random.choice([0, -1, 5]))
            yield (
                log.mux.digest(),
                context.budget.used,
                context.outbox.sent,
                log.mux.sessions.kept.size_bytes,
            )
        log.restart()

    in_bulk = [*states()]
    monkeypatch.setattr("folkmoot.primitives.maps.map_machine.HISTORY_TYPES", ())
    assert in_bulk == [*states()]


@pytest.mark.parametrize("by_closing", [False, True])
def test_watchers_look_anew_where_one_entry_has_too_much_to_tell(
    monkeypatch: pytest.MonkeyPatch, by_closing: bool
) -> None:
    """Reproduces 9,000 candidacies that ended before 500 watchers, which took ten seconds."""
    monkeypatch.setattr("folkmoot.core.state.applying.outbox.BATCH_EVENTS_MAX", 10)
    log = new_log()
    many, successor, *watchers = (log.client() for _ in range(5))
    election = many.open("e", "election")
    for request in range(1, 101):
        many.do(election, "campaign", request, b"", 0, None)
    successor.do(election, "campaign", 1, b"", 0, None)
    for watcher in watchers:
        watcher.do(election, "subscribe", "key", "candidates")
    many.close() if by_closing else many.do(election, "resign")
    assert len(log.mux._frame.context.outbox.publications[election]) < 130, (
        "not 300 for the watchers"
    )
    successor.keep_alive()  # any later batch tells who was cut
    assert [kinds(log, watcher)[-1] for watcher in watchers] == ["resync"] * 3
    if by_closing:
        assert "grant" in kinds(log, successor), "what is kept is not left out"
    assert log.replay().digest() == log.mux.digest()


def test_the_bound_is_for_a_whole_transaction_and_other_events_stay(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("folkmoot.core.state.applying.outbox.BATCH_EVENTS_MAX", 10)
    log = new_log()
    many, watcher = log.client(), log.client()
    counter, elections = many.open("c", "counter"), [many.open(one, "election") for one in "abd"]
    for election in elections:
        for request in range(1, 5):
            many.do(election, "campaign", request, b"", 0, None)
        watcher.do(election, "subscribe", "key", "candidates")
    watcher.do(counter, "subscribe", "prefix", "")
    many.do(counter, "add", 1)
    together(many, *[[election, "resign", []] for election in elections])
    many.keep_alive()  # any later batch tells who was cut
    assert kinds(log, watcher)[0] == "changed"
    assert kinds(log, watcher).count("left") < 12
    assert "resync" in kinds(log, watcher)
    log.restart()
    assert log.replay().digest() == log.mux.digest()


def test_a_prefix_that_too_many_watch_is_deleted_with_one_event(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("folkmoot.primitives.maps.map_machine.EVENTS_MAX", 3)
    log = new_log()
    client = log.client()
    users = client.open("m", "map")
    client.do(users, "set_many", dict.fromkeys(["a1", "a2", "b1", "b2", "b3", "b4"], b""))
    client.do(users, "subscribe", "prefix", "")
    assert [client.do(users, "delete_prefix", prefix)[1] for prefix in "ab"] == [2, 4]
    assert kinds(log, client) == ["removed", "removed", MISSED]


def test_an_item_that_fails_is_not_kept_a_second_time() -> None:
    """Reproduces servers that ran out of memory, and of disk: each retry restated the value."""
    log = new_log()
    client = log.client()
    queue = client.open("q", "queue", attempts=0)
    item = client.do(queue, "put", bytes(100_000))
    for request in range(1, 51):
        token = client.do(queue, "take", request, False)[0]
        client.do(queue, "nack", token, 1)
        log.time += 2
    assert sum(map(len, log.mux._changes.ledger.restated.values())) < 2000
    log.restart()
    assert client.do(queue, "take", 99, False)[1:] == [item, 51, bytes(100_000)]


@pytest.mark.parametrize("ttl_ms", [0, 1000])
def test_the_value_that_a_replace_asks_for_is_not_kept(ttl_ms: int) -> None:
    """Reproduces 500 KB on each disk for each key of one byte, which no quota counted."""
    log = new_log()
    client, large = log.client(), bytes(10_000)
    table = client.open("m", "map")
    client.do(table, "set", "k", large)
    client.do(table, "replace", "k", b"y", ttl_ms, large)
    (kept,) = log.mux._changes.ledger.restated.values()
    assert len(kept) < 100
    log.restart()


class Noisy(Machine):
    type_name = "noisy"

    @command
    def shout(self, context: Context, times: int, fails: bool = False) -> None:
        for _ in range(times):
            context.publish(context.session, "noise")
        if fails:
            raise KeyError

    def snapshot(self) -> None: ...
    def restore(self, data: object) -> None: ...


@pytest.fixture
def noisy(monkeypatch: pytest.MonkeyPatch) -> tuple[Log, Client, int]:
    monkeypatch.setattr("folkmoot.core.state.applying.outbox.BATCH_EVENTS_MAX", 3)
    log = Log(LimitsConfig(), Registry.of([Noisy]))
    client = log.client()
    return log, client, client.open("a", "noisy")


def test_each_batch_has_the_whole_bound(noisy: tuple[Log, Client, int]) -> None:
    log, client, one = noisy
    for _ in range(3):
        client.do(one, "shout", 3)
    assert kinds(log, client) == ["noise"] * 9


def test_entries_of_the_first_release_have_none(noisy: tuple[Log, Client, int]) -> None:
    log, client, one = noisy
    log.mux.unix_offset = None
    client.do(one, "shout", 9)
    assert kinds(log, client) == ["noise"] * 9


def test_a_flood_of_a_machine_that_fails_leaves_no_trace(noisy: tuple[Log, Client, int]) -> None:
    """A server that knows of the fault does not call the machine, and must come to the same."""
    log, client, one = noisy
    other = client.open("b", "noisy")
    client.send([one, "shout", [9, True]], [other, "shout", [2]])
    client.keep_alive()
    assert kinds(log, client) == ["broken", "noise", "noise"]


def test_a_dead_item_that_was_put_at_the_end_is_restored_there() -> None:
    log = new_log()
    client = log.client()
    queue = client.open("q", "queue", attempts=1)
    first, second = (client.do(queue, "put", b"", 0, 0, "key") for _ in range(2))
    client.do(queue, "nack", client.do(queue, "take", 1, False)[0])
    assert client.do(queue, "retry", first)
    log.restart()
    assert client.do(queue, "take", 2, False)[1] == second


def test_filters_are_restored_whatever_the_limit_is_by_then(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    log = new_log()
    for client in (log.client(), log.client()):
        for kind in ("election", "map"):
            client.do(client.open(kind, kind), "subscribe", "prefix", "")
    monkeypatch.setattr("folkmoot.primitives.watching.subscription_table.ALL_FILTERS_MAX", 1)
    before = log.mux.digest()
    log.restart()
    assert log.mux.digest() == before
