"""A machine that fails costs its resource, on every server alike, and nothing else."""

from collections.abc import Callable
from itertools import chain
from typing import Any

import pytest

from folkmoot.core.errors import CommandError, ConfigError
from folkmoot.core.protocol.batch import decode_batch
from folkmoot.core.protocol.codec import unpack
from folkmoot.core.protocol.fault_record import Fault
from folkmoot.core.state import work_budget
from folkmoot.core.state.applying import context
from folkmoot.core.state.applying.commands import CHANGED
from folkmoot.core.state.machine import Context, Machine, Registry, command
from folkmoot.core.state.machine_faults import MachineFault
from folkmoot.core.state.multiplexer import Multiplexer
from folkmoot.core.state.sessions.events import PendingEvents
from tests.support.core.scratch import SMALL, Client, Log, Other, Scratch, codes, named, session_of
from tests.support.core.snapshot_twin import finish, restore


def fault_of(log: Log, resource: int) -> Any:
    return log.mux.directory.resources[resource].fault


class Mended(Scratch):
    """Does nothing where the others fail."""

    @command
    def fault(self, context: Any, how: str) -> None:
        self.total += 1

    @command
    def flood(self, context: Any, session: int) -> None:
        self.total += 1

    def on_deadline(self, context: Any, key: str) -> None:
        if key != "fault":
            super().on_deadline(context, key)


def named_type(name: str) -> type[Machine]:
    return type(name, (Mended,), {"type_name": name})


MENDED = Registry.of(map(named_type, ("scratch", "other", "flooding", "fragile")))


def agree(log: Log) -> None:
    """Whoever applies the log, or is restored and goes on, is in the same state.

    So is who applies it with machines that were mended meanwhile, if it is told of the faults.
    """
    assert log.replay().digest() == log.mux.digest()
    assert log.replay(MENDED).digest() == log.mux.digest()
    log.restart()


FAULTS = [
    ("raise", "raised KeyError"),
    ("publish", f"raised ConditionFailed after it had {CHANGED}"),
    ("deadline", f"raised ConditionFailed after it had {CHANGED}"),
    ("clear", f"raised ConditionFailed after it had {CHANGED}"),
    ("retain", "raised UsageError"),
    ("data", "raised ConditionFailed with what no frame can carry"),
    ("set", "answered what no frame can carry"),
    ("object", "answered what no frame can carry"),
    ("large", "answered what no frame can carry"),
    ("nan", "answered what no frame can carry"),
    ("deep", "answered what no frame can carry"),
]


@pytest.mark.heavy
@pytest.mark.parametrize(("how", "text"), FAULTS)
@pytest.mark.parametrize("others", [0, 2])
@pytest.mark.parametrize("by_name", [False, True])
def test_bug_j2_a_machine_that_fails_breaks_its_resource_at_that_entry(
    how: str, text: str, others: int, by_name: bool
) -> None:
    """Otherwise the entry would stop every server permanently."""
    log = Log()
    client, other = log.client(), log.client()
    resource, sound = client.open("sum"), client.open("sound")
    other.do(resource, "hold")
    other.do(resource, "watch")
    other.do(resource, "later", "due", 5)
    where = named("sum") if by_name else resource
    add = [resource, "add", [1]]
    found = client.send(
        *[add] * others, [where, "fault", [how]], *[add] * others, [sound, "who", []]
    )
    assert codes(found) == [None] * others + ["resource_broken"] * (1 + others) + [None]
    index = 8 + others
    fault = fault_of(log, resource)
    assert (fault.index, fault.call, fault.error) == (index, "'fault'", text)
    message = found[0].errors[0][2]  # type: ignore[index]
    assert message.startswith(
        f"scratch 'sum' (resource 3) is broken, as its machine has failed: "
        f"at entry {index} 'fault' {text}. "
    )
    *added, last = other.events()
    assert [event[3] for event in added] == ["added"] * others
    assert last == [index, index - 1 if others else 0, resource, "broken", message]
    assert log.mux.next_deadline() is None
    assert log.query(0, "find", "sum")[-1] == f"at entry {index} 'fault' {text}"
    agree(log)
    client.low_water = client.sequence
    assert client.do(resource, "add", 1)[0] == "resource_broken"
    assert client.do(named("sum"), "add", 1)[0] == "resource_broken"
    assert client.do(0, "open", "sum", "scratch", 1, {})[0] == "resource_broken"
    with pytest.raises(CommandError, match="is broken"):
        log.query(resource, "get")
    assert client.do(sound, "add", 1) == 1
    agree(log)


def test_deleting_a_broken_resource_frees_its_name() -> None:
    log = Log()
    client = log.client()
    resource = client.open("sum")
    client.do(resource, "fault", "raise")
    assert list(log.mux.directory.broken) == [resource]
    log.restart()
    assert list(log.mux.directory.broken) == [resource]
    assert client.do(0, "delete", resource) is None
    assert log.mux.directory.broken == {}
    assert client.do(named("sum"), "add", 3)[1] == 3
    agree(log)


def test_a_resource_that_the_failing_command_was_to_create_is_created_broken() -> None:
    """Or a client that tries again would let it fail again and again."""
    log = Log()
    client = log.client()
    assert client.do(named("new"), "fault", "raise")[0] == "resource_broken"
    assert fault_of(log, 2).index == 2
    assert client.do(named("new"), "add", 1)[0] == "resource_broken"
    agree(log)


def test_grants_of_a_broken_resource_have_ended() -> None:
    log = Log()
    client, other = log.client(), log.client()
    resource, guarded = client.open("sum"), client.open("guarded")
    token = client.do(resource, "hold")
    assert client.do(guarded, "add", 1, fence=[resource, token]) == 1
    other.do(resource, "fault", "raise")
    assert client.do(guarded, "add", 1, fence=[resource, token])[0] == "fenced"
    agree(log)


class Flooding(Scratch):
    """Publishes to somebody who has it not open, more than fits, and fails."""

    type_name = "flooding"

    @command
    def flood(self, context: Any, session: int) -> None:
        for _ in range(99):
            context.publish(session, "drop")
        raise KeyError("a bug")


def test_a_failed_entry_sends_no_events_and_ends_no_subscription() -> None:
    log = Log(SMALL, Registry.of([Scratch, Flooding]))
    client, other = log.client(), log.client()
    sound, flooding = other.open("sound"), client.open("f", "flooding")
    other.do(sound, "watch")
    other.do(sound, "add", 1)
    before = session_of(other).events.snapshot()
    applied = log.batch(client.group([flooding, "flood", [other.id]]))
    assert session_of(other).events.snapshot() == before
    assert list(applied.dirty) == [client.id]
    other.do(sound, "add", 1)
    assert other.kinds() == ["added", "added"]
    agree(log)


def test_a_failed_commands_events_do_not_use_up_the_work_budget(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Or a server that knows of the fault, where nothing is told, would take more of the batch."""
    monkeypatch.setattr(work_budget, "BATCH_WORK_MAX", 10)
    monkeypatch.setattr(context, "HOOK_WORK", 1)
    log = Log(SMALL, Registry.of([Scratch, Flooding]))
    client, other = log.client(), log.client()
    sound, flooding = client.open("sound"), client.open("f", "flooding")
    flood = [flooding, "flood", [other.id]]
    assert codes(client.send(flood, [sound, "add", [1]])) == ["resource_broken", None]
    agree(log)


class Broken(Scratch):
    """Fails wherever a machine is called that is not executing a command."""

    type_name = "fragile"

    def session_ended(self, context: Any, session: int) -> None:
        raise CommandFault

    def cut_subscriptions(self, context: Any, session: int) -> bool:
        raise CommandFault

    def holds_grant(self, token: int) -> bool:
        raise KeyError(token)

    def idle(self) -> bool:
        raise CommandFault


class CommandFault(CommandError):
    """Even an error that a command may raise is a fault elsewhere."""

    def __init__(self) -> None:
        super().__init__("a bug")


def test_a_write_that_a_failed_fence_kept_out_stays_out_where_the_machine_was_mended() -> None:
    log = Log(registry=Registry.of([Broken, Scratch]))
    client = log.client()
    resource = client.open("b", "fragile")
    token = client.do(resource, "hold")
    assert client.do(named("other"), "add", 1, fence=[resource, token])[0] == "fenced"
    agree(log)


def test_failures_are_work(monkeypatch: pytest.MonkeyPatch) -> None:
    """Reproduces 2,000 machines that failed at one index, and stopped all servers for seconds."""
    monkeypatch.setattr(work_budget, "BATCH_WORK_MAX", 100)
    log = Log(registry=Registry.of([Broken, Scratch]))
    client, gone = log.client("", 60_000), log.client("", 60_000)
    for number in range(30):
        client.do(gone.open(str(number), "fragile"), "get")
        client.low_water = client.sequence
    gone.close()
    assert 3 < len(log.mux.directory.broken) < 10, "the others fail in the next batches"
    agree(log)


class Busy(Scratch):
    """Says that it works, and may fail then."""

    type_name = "busy"

    @command
    def work(self, context: Any, count: int, fails: bool) -> None:
        context.worked(count)
        if fails:
            raise KeyError(count)


def test_a_failure_takes_back_what_its_resource_did_and_nothing_else(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Reproduces one broken machine after another, between which a batch could clear any number of
    maps: all servers stood still.
    """
    monkeypatch.setattr(work_budget, "BATCH_WORK_MAX", 100)
    monkeypatch.setattr(context, "HOOK_WORK", 1)
    log = Log(registry=Registry.of([Busy]))
    client = log.client()
    sound, *failing = (client.open(str(number), "busy") for number in range(4))
    client.low_water = client.sequence
    pairs = [([sound, "work", [40, False]], [one, "work", [40, True]]) for one in failing]
    results = log.batch(client.group(*chain(*pairs))).results
    assert len(results[0].values) == 5
    assert log.replay().digest() == log.mux.digest()
    known = Multiplexer(log.registry, log.limits)
    known.add_known_faults(log.faults)
    for data in log.batches:
        known.apply(decode_batch(data))
    assert known.digest() == log.mux.digest()


def overflow(client: Client, resource: int) -> Any:
    return client.do(resource, "tell", [client.id] * 99, "x", 0, False)


def let_deadline_fail(client: Client, resource: int) -> Any:
    client.do(resource, "later", "fault", 5)
    return client.log.tick(5)


def write_fenced(client: Client, resource: int) -> Any:
    assert client.do(named("other"), "add", 1, fence=[resource, 1])[0] == "fenced"


@pytest.mark.parametrize(
    ("where", "do"),
    [
        ("session_ended(1)", lambda client, resource: client.close()),
        ("session_ended(1)", lambda client, resource: client.do(0, "close", [resource])),
        ("cut_subscriptions(1)", overflow),
        ("on_deadline('fault')", let_deadline_fail),
        ("holds_grant(1)", write_fenced),
    ],
)
def test_a_resource_breaks_wherever_its_machine_fails(
    where: str, do: Callable[[Client, int], Any]
) -> None:
    log = Log(registry=Registry.of([Broken, Scratch]), limits=SMALL)
    client, other = log.client(), log.client()
    resource = client.open("b", "fragile")
    other.do(resource, "watch")
    do(client, resource)
    assert fault_of(log, resource).call == where
    assert other.kinds()[-1] == "broken"
    assert other.do(resource, "add", 1)[0] == "resource_broken"
    agree(log)


def test_idle_may_not_raise_either(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Broken, "session_ended", lambda *_: None)
    log = Log(registry=Registry.of([Broken]))
    client = log.client()
    resource = client.open("b", "fragile")
    client.close()
    assert fault_of(log, resource).call == "idle()"
    agree(log)


@pytest.mark.parametrize("by_name", [True, False])
@pytest.mark.parametrize("kind", [ZeroDivisionError, ConfigError])
def test_a_constructor_that_fails_on_a_logged_entry_creates_a_broken_resource(
    kind: type[Exception], by_name: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Reproduces a server that replayed the log with a mended machine, and had a resource more."""

    def refuse(self: Any, config: Any) -> None:
        raise kind("not so")

    monkeypatch.setattr(Other, "__init__", refuse)
    log = Log()
    client = log.client()
    client.is_taken_elsewhere = True
    if by_name:
        answer = client.do(named("x", "other"), "add", 1)
    else:
        answer = client.do(0, "open", "x", "other", 1, {})
    assert answer[0] == "resource_broken"
    resource = log.mux.index
    assert str(fault_of(log, resource)) == f"at entry {resource} __init__() raised {kind.__name__}"
    assert client.do(named("x", "other"), "add", 1)[0] == "resource_broken"
    with pytest.raises(CommandError, match="is broken"):
        log.query(named("x", "other"), "get")
    agree(log)
    client.do(0, "delete", resource)
    agree(log)


def test_a_read_of_a_resource_that_cannot_be_says_why(monkeypatch: pytest.MonkeyPatch) -> None:
    def crash(self: Any, config: Any) -> None:
        raise ZeroDivisionError

    monkeypatch.setattr(Other, "__init__", crash)
    text = "configuration of a other: its machine raised ZeroDivisionError"
    with pytest.raises(CommandError, match=text):
        Log().query(named("x", "other"), "get")


@pytest.mark.parametrize("kind", [MemoryError, OSError])
def test_a_memory_or_os_error_in_a_machine_stops_the_server(
    kind: type[Exception], monkeypatch: pytest.MonkeyPatch
) -> None:
    def session_ended(self: Any, context: Any, session: int) -> None:
        raise kind("here")

    monkeypatch.setattr(Scratch, "session_ended", session_ended)
    log = Log()
    client = log.client()
    client.open("sum")
    with pytest.raises(MachineFault, match=r"entry 3: session_ended\(1\) of scratch 'sum' .* here"):
        client.close()
    with pytest.raises(AssertionError, match="used after a fault"):
        log.tick()
    with pytest.raises(AssertionError, match="used after a fault"):
        log.mux.snapshot()


def test_bug_j4_an_error_leaves_no_half_of_the_command_behind() -> None:
    log = Log()
    client = log.client()
    resource = client.open("sum")
    client.do(resource, "add", 1)
    before = unpack(log.mux.snapshot())
    for operation in (
        [resource, "add", [0]],
        [resource, "add", ["x"]],
        [named("new"), "add", [0]],
        [named("sum", "other"), "add", [1]],
        [0, "delete", [99]],
        [0, "close", [[resource, "x"]]],
        [resource, "add", [1], [resource, 5]],
    ):
        (results,) = client.send(operation)
        assert results.errors is not None, operation
    after = unpack(log.mux.snapshot())
    assert (after[4], after[6]) == (before[4], before[6]), "machines and deadlines are as they were"
    assert log.query(0, "list", "", "", 10) == [["sum", resource, "scratch", 1, {}, 1]]


def test_a_resource_that_cannot_be_restored_is_broken_where_that_is_known(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The way out where servers cannot start any more: the fault is marked, on all members."""
    log = Log()
    client, other = log.client(), log.client()
    resource, sound = client.open("sum"), other.open("other", "other")
    client.do(resource, "later", "due", 5)
    log.snapshot.take(finish(log.mux.freeze()))
    behind = len(log.batches)
    other.do(sound, "add", 1)

    def crash(self: Any, data: Any) -> None:
        raise KeyError("a bug")

    monkeypatch.setattr(Scratch, "restore", crash)
    monkeypatch.setattr(Other, "restore", lambda self, data: None)
    with pytest.raises(MachineFault, match=r"restore\(\) of scratch 'sum'") as stopped:
        restore(log.snapshot, log.registry, log.limits)
    fault = stopped.value.fault
    assert fault is not None
    assert (fault.index, fault.resource_id) == (5, resource)
    restored = restore(log.snapshot, log.registry, log.limits, known=[fault])
    replayed = Multiplexer(log.registry, log.limits)
    replayed.add_known_faults([fault])
    for number, data in enumerate(log.batches):
        replayed.apply(decode_batch(data))
        if number >= behind:
            restored.apply(decode_batch(data))
    for mux in (restored, replayed):
        assert mux.directory.resources[resource].fault == fault
        assert mux.next_deadline() is None
        assert mux.query(0, [sound, "get", []]) == 1


def test_a_fault_that_is_heard_of_late_breaks_what_is_sound_here() -> None:
    """Its entry is in the snapshot already: or the server would stop again at each start."""
    log = Log(registry=MENDED)
    client = log.client()
    resource = client.open("sum")
    assert client.do(resource, "fault", "raise") is None
    fault = Fault(3, resource, "'fault'", "raised KeyError")
    log.mux.add_known_faults([fault, Fault(3, 99, "'gone'", "raised KeyError")])
    assert log.tick().failed[0].fault == fault
    assert fault_of(log, resource) == fault
    assert client.kinds() == ["broken"]
    assert log.tick().failed == []


def test_long_calls_that_differ_at_their_ends_are_not_taken_for_one_another() -> None:
    calls = [f"on_deadline('{'k' * 300}{end}')" for end in "ab"]
    short = [Fault.of(1, 2, call, "raised KeyError").call for call in calls]
    assert short[0] != short[1]
    assert max(map(len, short)) < 250


class Teller(Scratch):
    """Tells a session something at a deadline, "session count fails", and fails perhaps."""

    def on_deadline(self, context: Context, key: str) -> None:
        session, count, fails = map(int, key.split())
        for _ in range(count):
            context.publish(session, "told")
        if fails:
            raise KeyError(key)


class Calmed(Teller):
    """Does not fail; nor is it called where it is known to have failed."""


def test_a_failed_resources_dropped_events_do_not_make_a_replay_diverge() -> None:
    """Reproduces a "resync" that a session got from live servers only: one resource overflows it,
    what others tell it is discarded and noted, the first one fails, and so does one of the others.
    """
    log = Log(SMALL, Registry.of([Teller]))
    owner, told = log.client("owner", 10**6), log.client("told", 10**6)
    first, second, third = (owner.open(name) for name in "123")
    deadlines = [(first, "20 0"), (second, "1 0"), (first, "0 1"), (third, "1 1")]
    for time, (resource, what) in enumerate(deadlines, 10):
        owner.do(resource, "later", f"{told.id} {what}", time)
    log.tick(20)
    assert [fault.resource_id for fault in log.faults] == [first, third]
    assert log.replay(Registry.of([Calmed])).digest() == log.mux.digest()


class FailsAtTheSecondCut(Scratch):
    def cut_subscriptions(self, context: Context, session: int) -> bool:
        self.total += 1
        if self.total == 2:
            raise KeyError(session)
        return True


def test_a_break_takes_the_place_of_the_resync_of_its_entry() -> None:
    """The watcher misses what was dropped, but is told that its watch is over (guarantees.md)."""
    log = Log(SMALL, Registry.of([FailsAtTheSecondCut]))
    writer, first, second = log.client(), log.client(), log.client()
    (resource,) = {client.open("sum") for client in (writer, first, second)}
    writer.do(resource, "tell", [first.id], "early", 0, False)
    assert first.kinds() == ["early"]
    writer.do(resource, "tell", [first.id, second.id] * 20, "noise", 0, False)
    assert first.kinds() == ["broken"]
    assert "broken" in second.kinds()
    assert log.replay().digest() == log.mux.digest()


def test_a_fault_without_events_scans_no_sessions(monkeypatch: pytest.MonkeyPatch) -> None:
    """Reproduces a thousand faults in one batch that took 39 seconds: each looked at all sessions
    that anybody had told something.
    """

    def never(self: PendingEvents, index: int, head: bytes) -> int:
        raise AssertionError("it was told nothing by who fails")

    log = Log(SMALL, Registry.of([Teller]))
    owner, told = log.client("owner", 10**6), log.client("told", 10**6)
    talks, fails = owner.open("talks"), owner.open("fails")
    owner.do(talks, "later", f"{told.id} 1 0", 10)
    owner.do(fails, "later", f"{told.id} 0 1", 11)
    monkeypatch.setattr(PendingEvents, "retract", never)
    log.tick(20)
    assert [fault.resource_id for fault in log.faults] == [fails]
