"""Several commands in one entry: all are done, or none."""

from typing import Any

import pytest

from folkmoot.core.config import LimitsConfig
from folkmoot.core.protocol.batch import decode_batch
from folkmoot.core.protocol.space_shortage import Shortage
from folkmoot.core.replica.storage_full import sift_late
from folkmoot.core.state.applying.transactions import EVENTS_MAX
from folkmoot.core.state.machine import Registry
from folkmoot.core.state.machine_faults import MachineFault, MachineMissing
from folkmoot.core.state.multiplexer import Multiplexer
from folkmoot.core.types import NodeId
from folkmoot.primitives import BUILTIN_MACHINES
from tests.support.core.scratch import SMALL, Client, Log, Scratch
from tests.support.state.transactions import Mended, Stock, codes, together

REGISTRY = Registry.of([Stock, Scratch])


def start() -> tuple[Log, Client, int, int]:
    """A log, a client, and two stocks of 5 pieces that it watches."""
    log = Log(SMALL, REGISTRY)
    client = log.client()
    a, b = [client.open(name, "stock") for name in "ab"]
    for one in (a, b):
        client.do(one, "watch")
        client.do(one, "change", 5)
    return log, client, a, b


def machine(log: Log, resource_id: int) -> Stock:
    found = log.mux.directory.resources[resource_id].machine
    assert isinstance(found, Stock)
    return found


def pieces(log: Log) -> list[int]:
    found = log.mux.directory.resources.values()
    return [one.machine.pieces for one in found if isinstance(one.machine, Stock)]


def agree(log: Log) -> None:
    """Who applies the log again is in the same state, also with machines that were mended."""
    assert log.replay().digest() == log.mux.digest()
    assert log.replay(Registry.of([Mended, Scratch])).digest() == log.mux.digest()
    log.restart()


def test_all_are_done() -> None:
    log, client, a, b = start()
    log.restart()
    events = len(client.events())
    assert together(client, [a, "change", [-2]], [b, "change", [2]]) == [None, 3, 7]
    told = [event[2:] for event in client.events()[events:]]
    assert told == [[a, "changed", 3], [b, "changed", 7]]
    agree(log)


def test_a_rejected_transaction_creates_no_resource() -> None:
    log, client, a, _ = start()
    new = ["new", "stock", 1, {}]
    code, *_ = codes(together(client, [new, "change", [1]], [a, "change", [-6]]))[1:]
    assert code == "not_done"
    assert log.query(0, "find", "new") is None
    answers = together(client, [new, "change", [1]], [a, "change", [-5]])
    assert answers[1][1:] == [1, None]
    assert pieces(log) == [0, 5, 1]
    agree(log)


@pytest.mark.parametrize("order", [1, -1])
def test_a_transaction_applies_nothing_if_one_operation_is_rejected(order: int) -> None:
    log, client, a, b = start()
    events = client.events()
    answers = together(client, *[[a, "change", [1]], [b, "change", [-6]]][::order])
    refused = [1, 0][::order][0]
    assert answers[0] == refused
    assert answers[1 + refused] == ["condition_failed", "there are 5", None]
    assert answers[2 - refused][0] == "not_done"
    assert pieces(log) == [5, 5]
    assert client.events() == events
    agree(log)


def test_a_transaction_applies_nothing_if_one_operation_has_no_effect() -> None:
    log, client, a, b = start()
    answers = together(client, [a, "change", [1]], [b, "change", [0]])
    assert codes(answers) == [1, "not_done", "not_done"]
    assert pieces(log) == [5, 5]
    agree(log)


def test_each_sees_what_those_before_it_do() -> None:
    log, client, a, _ = start()
    by_name, events = ["a", "stock", 1, {}], client.events()
    answers = together(client, [a, "change", [-3]], [by_name, "change", [-3]])
    assert answers[2] == ["condition_failed", "there are 2", None]
    assert (pieces(log), client.events()) == ([5, 5], events)
    assert together(client, [a, "change", [3]], [a, "change", [-8]]) == [None, 8, 0]
    agree(log)


def test_a_machine_that_makes_no_draft_takes_one() -> None:
    _, client, a, _ = start()
    answers = together(client, [a, "change", [-3]], [a, "watch", []])
    assert codes(answers) == [1, "not_done", "bad_command"]


@pytest.mark.parametrize("how", ["fails when it is tried", "fails when it is done"])
def test_a_fault_on_a_draft_is_at_the_same_position_when_it_is_known(how: str) -> None:
    log, client, a, b = start()
    answers = together(client, [a, "change", [1]], [b, "change", [1]], [b, "change", [1, how]])
    assert codes(answers) == [2, "not_done", "not_done", "resource_broken"]
    assert pieces(log) == [5]
    agree(log)


def test_answers_count_for_what_a_session_keeps() -> None:
    log = Log(LimitsConfig(), Registry.of(BUILTIN_MACHINES))
    client, name = log.client(), ["m", "map", 1, {}]
    together(client, [name, "set", ["k", b"x" * 50_000]])
    together(client, [name, "pop", ["k"]])
    assert log.mux.sessions.kept.size_bytes > 50_000


@pytest.mark.parametrize("how", ["fails when it is tried", "tells too early"])
def test_a_machine_that_fails_when_it_is_tried_costs_its_resource(how: str) -> None:
    log, client, a, b = start()
    answers = together(client, [a, "change", [1]], [b, "change", [1, how]])
    assert codes(answers) == [1, "not_done", "resource_broken"]
    assert pieces(log) == [5]
    assert [fault.resource_id for fault in log.faults] == [b]
    assert client.do(a, "change", 1) == 6
    agree(log)


@pytest.mark.parametrize(
    "how", ["fails when it is done", "refuses when it is done", "answers what is no data"]
)
def test_a_machine_that_fails_when_it_is_done_costs_all_that_were(how: str) -> None:
    log, client, a, b = start()
    c = client.open("c", "stock")
    answers = together(client, [a, "change", [1]], [b, "change", [1, how]], [c, "change", [1]])
    assert codes(answers) == [None, 6, "resource_broken", "not_done"]
    assert pieces(log) == [0], "c was not asked, and is sound"
    assert {fault.resource_id for fault in log.faults} == {a, b}
    assert client.kinds()[-2:] == ["broken", "broken"]
    log.tick(20)
    agree(log)


def test_a_memory_error_in_a_transaction_stops_the_server() -> None:
    log, client, a, b = start()
    with pytest.raises(MachineFault, match="MemoryError") as caught:
        together(client, [a, "change", [1]], [b, "change", [1, "has no memory"]])
    assert caught.value.fault is not None
    again = Multiplexer(REGISTRY, SMALL)
    again.add_known_faults([caught.value.fault.marked()])  # as an operator does, on all servers
    for data in log.batches:
        again.apply(decode_batch(data))
    assert [*again.directory.broken] == [b, a]


def test_a_command_that_is_tried_sees_what_it_sees_when_it_is_done() -> None:
    log, client, a, b = start()
    log.mux.levels = {"stock": 3}
    together(client, [a, "change", [1, "asks for its version"]], [b, "change", [1]])
    assert machine(log, a).versions == [3, 3]


@pytest.mark.parametrize(
    "operation",
    [
        ["A", "change", ["x"]],
        ["A", "none", []],
        ["S", "add", [1]],
        [["new", "scratch", 1, {}], "add", [1]],
        [["new", "none", 1, {}], "add", [1]],
        [0, "delete", [3]],
        [0, "open", ["new", "stock", 1, {}]],
        [0, "together", [1]],
        [1 << 40, "change", [1]],
        [7, "change", [1]],
    ],
)
def test_a_transaction_applies_nothing_if_one_operation_is_invalid(operation: Any) -> None:
    log, client, a, b = start()
    ids = {"A": a, "S": client.open("s")}
    if isinstance(operation[0], str):
        operation = [ids[operation[0]], *operation[1:]]
    for operations in ([[b, "change", [1]], operation], [operation, [b, "change", [1]]]):
        answers = together(client, *operations)
        assert any(one in ("bad_command", "resource_deleted") for one in codes(answers))
        assert pieces(log) == [5, 5]
        assert log.query(0, "find", "new") is None
    agree(log)


def test_a_marker_of_more_than_there_is() -> None:
    log, client, a, _ = start()
    client.low_water = client.sequence
    (results,) = client.send([0, "together", [3]], [a, "change", [1]])
    assert [error[1] for error in results.errors or ()] == ["bad_command", "bad_command"]
    assert pieces(log) == [5, 5]
    agree(log)


def test_without_room_nothing_is_done() -> None:
    """What frees something would be done alone, if only the others were refused."""
    log, client, a, b = start()
    group = client.group([0, "together", [2]], [a, "take_back", []], [b, "change", [1]])
    shortage = Shortage(NodeId(1), 5, 1000)
    log.batch(sift_late(group, shortage, log.mux))
    assert pieces(log) == [5, 5]
    agree(log)


def test_a_fence_is_judged_by_the_state_before() -> None:
    """The server stopped where the lock was released beside the write that it fenced."""
    log = Log(SMALL, Registry.of(BUILTIN_MACHINES))
    client = log.client()
    lock_id, _, _ = client.do(0, "open", "l", "lock", 1, {})
    token = client.do(lock_id, "acquire", 1, None)
    write: list[Any] = [["m", "map", 1, {}], "set", ["k", b""], [lock_id, token]]
    assert together(client, [lock_id, "release", [token]], write)[0] is None
    assert together(client, write)[1][0] == "fenced"
    log.restart()


def test_one_new_name_has_one_type() -> None:
    log = Log(SMALL, Registry.of(BUILTIN_MACHINES))
    client = log.client()
    a, b = ["x", "map", 1, {}], ["x", "counter_map", 1, {}]
    answers = together(client, [a, "set", ["a", b""]], [b, "add", ["b", 1]])
    assert codes(answers) == [1, "not_done", "resource_type"]
    assert log.query(0, "count") == 0


def test_a_rejected_transaction_does_not_affect_other_commands_in_its_frame() -> None:
    """One frame may have the commands of several tasks."""
    log, client, a, b = start()
    client.low_water = client.sequence
    wrong: list[Any] = [[0, "together", [1]], [["s", "scratch", 1, {}], "add", [1]]]
    (results,) = client.send([a, "change", [1]], *wrong, [b, "change", [1]])
    assert [error[:2] for error in results.errors or ()] == [[1, "bad_command"], [2, "bad_command"]]
    assert pieces(log) == [6, 6]


def test_a_new_resource_whose_machine_fails_when_it_is_tried_is_made_broken() -> None:
    """Its name can be deleted, as after any other fault."""
    log, client, a, _ = start()
    one, other = ["one", "stock", 1, {}], ["other", "stock", 1, {}]
    how = "fails when it is tried"
    answers = together(
        client, [one, "change", [1]], [other, "change", [1, how]], [a, "change", [1]]
    )
    assert codes(answers) == [1, "not_done", "resource_broken", "not_done"]
    assert log.query(0, "find", "one") is None
    assert client.do(0, "delete", log.query(0, "find", "other")[1]) is None
    agree(log)


def test_a_refusal_that_no_frame_can_carry_breaks_its_resource() -> None:
    log, client, a, b = start()
    answers = together(client, [a, "change", [1]], [b, "change", [1, "refuses with no data"]])
    assert codes(answers) == [1, "not_done", "resource_broken"]
    agree(log)


def test_a_fault_after_a_creation_in_one_transaction_replays_identically() -> None:
    log, client, a, _ = start()
    new = ["new", "stock", 1, {}]
    operations: list[Any] = [[new, "change", [1]], [a, "note", ["x", 1]], [a, "note", ["y", -1]]]
    assert codes(together(client, *operations))[3] == "resource_broken"
    agree(log)


@pytest.mark.parametrize("limit", [3, 4])
def test_limits_count_what_is_new(limit: int) -> None:
    log = Log(LimitsConfig(resources_max=limit), REGISTRY)
    client = log.client()
    a, b = (client.open(name, "stock") for name in "ab")
    new = [[[name, "stock", 1, {}], "change", [1]] for name in "cd"]
    answers = together(client, [a, "change", [1]], [b, "change", [1]], *new)
    assert answers[0] == (None if limit == 4 else 3)
    assert together(client, [a, "change", [1]], [b, "change", [1]], new[0])[0] is None


def test_a_server_that_lacks_a_type_stops_rather_than_refuse() -> None:
    log = Log(SMALL, REGISTRY)
    together(log.client(), [["new", "stock", 1, {}], "change", [1]])
    with pytest.raises(MachineMissing):
        log.replay(Registry.of([Scratch]))


def test_a_transactions_watch_events_are_limited() -> None:
    """Reproduces a transaction of 60 KB that took every server nine seconds."""
    log, name = Log(LimitsConfig(), Registry.of(BUILTIN_MACHINES)), ["m", "map", 1, {}]
    for _ in range(50):
        log.client().do(name, "subscribe", "prefix", "")
    many = [name, "set_many", [dict.fromkeys(map(str, range(100)), b"")]]
    assert "limit_exceeded" in codes(together(log.client(), *[many] * 30))
    assert together(log.client(), many, many)[0] is None


def test_commands_by_id_keep_to_their_fences() -> None:
    """Those without a fence take a short way."""
    log = Log(SMALL, Registry.of(BUILTIN_MACHINES))
    client = log.client()
    lock, counter = client.open("l", "lock"), client.open("n", "counter")
    client.do(counter, "add", 1)
    token = client.do(lock, "acquire", 1, None)
    assert codes(together(client, [counter, "add", [1], [lock, token]]))[0] is None
    client.do(lock, "release", token)
    assert codes(together(client, [counter, "add", [1], [lock, token]])) == [0, "fenced"]


def test_the_events_of_commands_by_id_add_up(monkeypatch: pytest.MonkeyPatch) -> None:
    log, client, a, b = start()
    other = log.client()
    for one in (a, b):
        other.do(one, "watch")
    monkeypatch.setattr(Stock, "events_of", lambda *_: EVENTS_MAX // 2 + 1)
    assert codes(together(client, [a, "change", [1]])) == [None, 6]
    answers = together(client, [a, "change", [1]], [b, "change", [1]])
    assert codes(answers) == [1, "not_done", "limit_exceeded"]
    client.do(0, "close", [a, b])  # so only the watcher has them open
    answers = together(client, [a, "change", [1]], [b, "change", [1]])
    assert codes(answers) == [1, "not_done", "limit_exceeded"]


@pytest.mark.parametrize(
    ("kind", "wait", "end"),
    [
        ("semaphore", ["acquire", None], ["resize", [0]]),
        ("latch", ["wait", 1], ["count_down", []]),
        ("queue", ["take", True], ["put", [b""]]),
    ],
)
def test_waiters_count_towards_a_transactions_event_limit(
    monkeypatch: pytest.MonkeyPatch, kind: str, wait: list[Any], end: list[Any]
) -> None:
    """Reproduces transactions that took every server up to eleven seconds."""
    monkeypatch.setattr("folkmoot.core.state.applying.transactions.EVENTS_MAX", 15)
    client = Log(LimitsConfig(), Registry.of(BUILTIN_MACHINES)).client()
    a, b = client.open("a", kind), client.open("b", kind)
    for request in range(1, 11):
        client.send([a, wait[0], [request, wait[1]]], [b, wait[0], [request, wait[1]]])
    assert codes(together(client, [a, *end], [b, *end])) == [1, "not_done", "limit_exceeded"]
    times = 1 if kind == "semaphore" else 3  # who waits counts once
    assert together(client, *[[a, *end]] * times)[0] is None


def test_cursor_waiters_count_towards_a_transactions_event_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Commands by name take the long way."""
    monkeypatch.setattr("folkmoot.core.state.applying.transactions.EVENTS_MAX", 15)
    client = Log(LimitsConfig(), Registry.of(BUILTIN_MACHINES)).client()
    topics = [[name, "topic", 1, {}] for name in "ab"]
    for request in range(1, 11):
        client.send(*[[topic, "consume", ["cursor", request]] for topic in topics])
    both = [[topic, "publish", [b""]] for topic in topics]
    assert codes(together(client, *both)) == [1, "not_done", "limit_exceeded"]
    assert together(client, both[0])[0] is None
