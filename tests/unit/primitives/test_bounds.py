"""What a client may send costs the servers about what its bytes say: held by counts."""

from __future__ import annotations

import gc
import sys
from collections.abc import Callable, Iterator
from functools import partial
from types import FrameType
from typing import Any

import pytest

from folkmoot.core.config import LimitsConfig
from folkmoot.core.errors import BadCommand, CommandError, LimitExceeded
from folkmoot.core.protocol.codec import pack
from folkmoot.core.replica.admin.dispatch import ADMIN_OPERATIONS
from folkmoot.core.state.contract.signature import Count, Key, Operation, Rule, _Elements, rule_of
from folkmoot.core.state.machine import Context, Machine, Registry, command
from folkmoot.core.state.resources.directory import Directory
from folkmoot.primitives import BUILTIN_MACHINES
from folkmoot.primitives.base import grant_queue as _grant_queue
from folkmoot.primitives.coordination.double_barrier_machine import DoubleBarrierMachine
from folkmoot.primitives.coordination.election_machine import ElectionMachine
from folkmoot.primitives.data.counter_machine import CounterMachine
from folkmoot.primitives.locking.lock_machine import LockMachine
from folkmoot.primitives.maps import map_machine
from folkmoot.primitives.maps.map_machine import MapMachine
from folkmoot.primitives.messaging.queue_machine import QueueMachine
from folkmoot.primitives.messaging.topic_machine import TopicMachine
from tests.support.core.scratch import Log
from tests.support.primitives.harness import Harness
from tests.support.tables import TABLES

pytestmark = pytest.mark.slow

RECORD_BYTES_MAX = 8 << 20
"""What a resource's one record may have: it is made in one piece, whoever waits meanwhile."""


def steps(call: Callable[[], Any]) -> int:
    """Count the instructions that Python executes for a call, refused or not."""
    count = 0

    def trace(frame: FrameType, event: str, _: Any) -> Any:
        nonlocal count
        frame.f_trace_lines, frame.f_trace_opcodes = False, True
        count += event == "opcode"
        return trace

    before = sys.gettrace()
    gc.disable()  # what it finds would be counted, too: finalizers of other tests, say
    sys.settrace(trace)
    try:
        call()
    except CommandError:
        pass
    finally:
        sys.settrace(before)
        gc.enable()
    return count


def not_growing(steps_with: Callable[[int], int], few: int, many: int) -> bool:
    """Whether something takes no more steps with many things than with few.

    Not to the step: since Python 3.12 some are not counted, depending on what has run before.
    """
    steps_with(few)
    return steps_with(many) <= steps_with(few) * 1.1 + 25


# -- elements of a list --------------------------------------------------------------------------

BY_BYTES = {("directory", "open", "config")}
"""Bounded in bytes, encoded, before anybody looks at the elements: CONFIG_BYTES_MAX."""


def operations() -> Iterator[tuple[str, Operation]]:
    """All built-in operations, each with whose it is."""
    kinds: list[type[Machine]] = [*BUILTIN_MACHINES, Directory]
    for kind in kinds:
        for operation in (*kind.commands.values(), *kind.queries.values()):
            yield kind.type_name, operation
    for operation in ADMIN_OPERATIONS.values():
        yield "admin", operation


def is_bounded(rule: Rule) -> bool:
    """Whether all lists and dicts that a rule lets pass have a number of elements."""
    if rule.kinds is None:
        return False
    return all(
        (kind not in (list, dict) or any(isinstance(bound, Count) for bound in bounds))
        and all(
            is_bounded(element)
            for bound in bounds
            if isinstance(bound, _Elements)
            for element in bound.rules
        )
        for kind, bounds in rule.kinds.items()
    )


def test_each_list_that_a_client_may_send_has_a_bound() -> None:
    """A frame of 1 MiB with a list of a million numbers took each server 2 s."""
    found = {
        (owner, operation.name, name)
        for owner, operation in operations()
        for name, rule in operation.parameters
        if not is_bounded(rule)
    }
    assert found == BY_BYTES


@pytest.mark.parametrize("wrong", [b"", "x" * 5000], ids=["kind", "size"])
@pytest.mark.parametrize("is_dict", [False, True])
def test_the_last_of_many_elements_is_found_wrong_without_a_call_for_each(
    wrong: Any, is_dict: bool
) -> None:
    rule = rule_of(dict[Key, int] if is_dict else list[Key])
    rule = rule.under(LimitsConfig())

    def check(count: int) -> None:
        values = [*map(str, range(count)), wrong]
        calls = []
        sys.setprofile(lambda frame, event, _: calls.append(event) if event == "call" else None)
        try:
            assert rule.fault(dict.fromkeys(values, 1) if is_dict else values)
        finally:
            sys.setprofile(None)
        counted.append(len(calls))

    counted: list[int] = []
    gc.disable()  # or its callbacks may be counted
    try:
        check(10)
        check(1000)
    finally:
        gc.enable()
    assert counted[0] == counted[1]


# -- refusals --------------------------------------------------------------------------------------


def test_keys_that_too_many_watch_are_refused_without_a_look_at_who_does(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """300 sessions with 64 nested prefixes each: 60 ms for a refusal, on each server."""

    class Unseen(list[int]):
        def __iter__(self) -> Iterator[int]:
            raise AssertionError("looked at the subscribers")

    monkeypatch.setattr(map_machine, "EVENTS_MAX", 50)
    harness = Harness(MapMachine, thorough=False)
    for session in range(1, 12):
        for length in range(8):
            harness.command(session, "subscribe", "prefix", "a" * length)
    prefixes = harness.machine._subscriptions._prefixes  # type: ignore[attr-defined]
    for text, sessions in prefixes.items():
        prefixes[text] = Unseen(sessions)
    with pytest.raises(LimitExceeded, match="5 keys set at once are more than 50 events"):
        harness.command(1, "set_many", {"a" * 8 + str(number): b"" for number in range(5)})


def test_a_request_for_one_more_range_is_refused_without_a_look_at_who_waits() -> None:
    """1000 waited between two bounds, and each further one was refused after a look at all."""

    def refused(waiting: int) -> int:
        harness = Harness(CounterMachine, thorough=False)
        for request in range(1, waiting + 1):
            harness.command(1, "wait_for", request, 5, 6 + request % 100)
        return steps(lambda: harness.command(1, "wait_for", waiting + 1, 5, 200))

    assert not_growing(refused, 100, 1000)


def test_a_change_of_a_counter_looks_at_ranges_and_not_at_who_waits() -> None:
    def changed(waiting: int) -> int:
        harness = Harness(CounterMachine, thorough=False)
        for request in range(1, waiting + 1):
            harness.command(1, "wait_for", request, 5, 6 + request % 100)
        harness.command(1, "set", 400)
        return steps(lambda: harness.command(1, "set", 500))

    assert not_growing(changed, 100, 1000)


def full(kind: type[Machine], count: int) -> Harness:
    """Make a resource of which so many sessions and keys want something."""
    harness = Harness(kind, TABLES[kind.type_name].configs[-1], thorough=False)
    for one in range(1, count + 1):
        if "subscribe" in kind.commands:
            harness.command(one, "subscribe", "prefix", "")
        for name, args in TABLES[kind.type_name].filling:
            harness.command(one, name, *(arg(one) if callable(arg) else arg for arg in args))
    return harness


@pytest.mark.parametrize("kind", BUILTIN_MACHINES, ids=lambda kind: kind.type_name)
@pytest.mark.rotating
def test_a_command_that_changes_nothing_costs_the_same_however_many_wait(
    kind: type[Machine],
) -> None:
    """Else one client makes all servers work for nothing, and no event of it would count."""
    calls = [*TABLES[kind.type_name].idle]
    if "subscribe" in kind.commands:
        calls += [("subscribe", ["key", "x" * 5000]), ("unsubscribe", ["prefix", "x"])]
    missing = kind.commands.keys() - {name for name, _ in calls} - TABLES[kind.type_name].acts
    assert not missing, f"`idle` of {kind.type_name} lacks a call of {missing}"

    def cost(call: tuple[str, list[Any]], count: int) -> int:
        harness = full(kind, count)
        return steps(partial(harness.command, 9999, call[0], *call[1]))

    growing = [call for call in calls if not not_growing(partial(cost, call), 20, 200)]
    assert not growing, (
        f"calls that change nothing (of session 9999) take longer the more there is: {growing}"
    )


def test_the_cost_of_a_withdrawal_does_not_grow_with_running_jobs() -> None:
    def cost(count: int) -> int:
        harness = Harness(QueueMachine, thorough=False)
        for request in range(1, count + 1):
            harness.command(1, "put", b"")
            harness.command(1, "take", request)
        return steps(lambda: harness.command(1, "withdraw", 1 << 20))

    assert not_growing(cost, 20, 200)


def test_a_party_that_leaves_again_and_again_is_kept_once() -> None:
    """As one does whose `leave` runs out of time."""
    harness = Harness(DoubleBarrierMachine, {"parties": 2}, thorough=False)
    for session in (1, 2):
        harness.command(session, "enter", session)
    for request in range(10, 1000):
        assert harness.command(1, "leave", request, 1) is None
    assert len(harness.machine.snapshot()[0][1][0]) == 2
    harness.take()
    harness.command(2, "leave", 1000, 2)
    assert [event.payload for event in harness.take()] == [[999, 0]]


# -- what is kept as one record --------------------------------------------------------------------


def until_refused(harness: Harness, name: str, *args: Any) -> None:
    """Repeat a command, whose first argument counts, until it is answered with LimitExceeded."""
    for request in range(1, 20_000):
        try:
            harness.command(request % 5 + 1, name, request, *args)
        except LimitExceeded:
            return
    pytest.fail(f"20,000 {name} were taken")


@pytest.mark.parametrize(
    ("kind", "name", "args"),
    [
        (LockMachine, "acquire", [None]),
        (ElectionMachine, "campaign", [b"", 0, None]),
        (ElectionMachine, "campaign", [bytes(512 << 10), 0, None]),
        (CounterMachine, "wait_for", [1 << 40, (1 << 63) - 1]),
    ],
)
def test_waiters_are_limited_in_bytes(kind: type[Machine], name: str, args: list[Any]) -> None:
    """250 candidates with 500 KB each stopped servers of 1 GB: one record, several times over."""
    harness = Harness(kind, thorough=False)
    until_refused(harness, name, *args)
    assert len(pack(harness.machine.snapshot())) < RECORD_BYTES_MAX
    harness.restart()
    harness.end(1)
    harness.command(2, name, 1 << 50, *args)


def test_consumers_that_wait_for_all_cursors_of_a_topic_are_bounded_together(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(_grant_queue, "WAITING_BYTES_MAX", 4 * _grant_queue.CLAIM_BYTES)
    harness = Harness(TopicMachine)
    for cursor in "abcd":
        for session in (1, 2):
            harness.command(session, "consume", cursor, 1)
    harness.restart()
    with pytest.raises(LimitExceeded, match="1 claims wait already; what waits here takes 1600"):
        harness.command(3, "consume", "a", 1)
    assert harness.command(3, "consume", "e", 1)[0]  # which is free
    harness.command(3, "delete_cursor", "b")
    harness.command(3, "consume", "a", 1)


@pytest.mark.parametrize("kind", [LockMachine, ElectionMachine, CounterMachine, TopicMachine])
def test_a_resource_without_keys_refuses_key_and_prefix_watches(kind: type[Machine]) -> None:
    """10,000 keys of 4 KB could be watched of a lock, by each session, in its one record."""
    harness = Harness(kind)
    harness.command(1, "subscribe", "prefix", "")
    for where in (("prefix", "a"), ("key", "")):
        with pytest.raises(BadCommand, match="is watched of what has no keys"):
            harness.command(1, "subscribe", *where)
    harness.restart()


# -- reads -----------------------------------------------------------------------------------------


def test_a_page_of_names_is_listed_without_a_look_at_all_others() -> None:
    """Behind each resource that came or went the next page looked at all names."""

    def listed(count: int) -> int:
        log = Log(LimitsConfig(), Registry.of(BUILTIN_MACHINES))
        client = log.client()
        for number in range(count):
            client.do(0, "open", f"{number:05}", "counter", 1, {})
        last = client.do(0, "open", "last", "counter", 1, {})[0]
        log.query(0, "list", "", "", 5)
        client.do(0, "close", [last])
        return steps(lambda: log.query(0, "list", "", "", 5))

    assert not_growing(listed, 20, 400)


def test_a_resource_that_is_opened_otherwise_is_answered_with_a_few_differences() -> None:
    """A command of 4 KB was answered, and the answer kept, with twenty times as much."""

    class Free(Machine):
        type_name = "free"

        def __init__(self, config: Any) -> None: ...

        @command
        def touch(self, context: Context) -> None: ...

        def snapshot(self) -> None: ...

        def restore(self, data: Any) -> None: ...

    client = Log(LimitsConfig(), Registry.of([Free])).client()
    client.do(["c", "free", 1, {}], "touch")
    config = {f"{number:03}": 0 for number in range(500)}
    _, _, note = client.do(["c", "free", 1, config], "touch")
    assert note.endswith("009 is not set, and 0 was asked for; and more")


def test_a_command_that_is_refused_after_a_long_scan_counts_as_work() -> None:
    """Reproduces refused deletions that kept all servers busy for longer than a session lives."""
    log = Log(LimitsConfig(), Registry.of(BUILTIN_MACHINES))
    client = log.client()
    tree, many = client.open("t", "tree"), client.open("l", "list")
    client.do(tree, "grow", "/a", b"")
    for number in range(1100):
        client.do(tree, "grow", f"/a/{number}", b"")
    for _ in range(10):
        client.do(many, "insert", None, [b"x"] * 1000)
    budget = log.mux._frame.context.budget
    for resource, name, args, least in (
        (tree, "cut", ["/a", True], 1000),
        (many, "remove", [b"y"], 200),
    ):
        client.do(resource, name, *args)
        assert budget.used >= least
    assert steps(lambda: client.do(tree, "cut", "/a", False)) < 8000, "one child is enough"
