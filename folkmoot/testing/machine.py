"""Tests a state machine without a cluster, under the same checks as a server.

def test_the_best_score_counts():
    board = MachineHarness(Board)
    assert board.command(1, Board.submit, "ada", 30)
    assert not board.command(2, Board.submit, "ada", 20)
    board.restart()
    assert board.query(1, Board.best) == ["ada", 30]

def test_any_order():
    check_machine(Board, lambda random, number: [("submit", ["ada", random.randrange(100)])])
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Mapping, Sequence
from hashlib import sha256
from random import Random
from typing import Any

import attrs

from folkmoot.core.config import LimitsConfig
from folkmoot.core.errors import CommandError
from folkmoot.core.protocol.choice import NUMBER_BITS
from folkmoot.core.protocol.codec import pack, unpack
from folkmoot.core.protocol.levels import PROGRAM_LEVEL
from folkmoot.core.public_names import publish
from folkmoot.core.state.applying.answers import carry, carry_error
from folkmoot.core.state.applying.commands import CHANGED
from folkmoot.core.state.applying.context_checks import check_note, check_work, pack_event
from folkmoot.core.state.deadlines import Deadlines
from folkmoot.core.state.machine import Machine, Registry, Retention, declares, hooks_of
from folkmoot.core.state.resources.resource_types import ResourceTypes
from folkmoot.core.state.sessions.events import wrong_kind
from folkmoot.runtime import loggers
from folkmoot.testing.machine_context import Contexts
from folkmoot.testing.machine_log import MachineLog, checked_deadline, new_machine

Operation = tuple[str, list[Any]]
"""The name of a command or a query, and its arguments."""
_LIMITS = LimitsConfig()


@attrs.frozen
class Event:
    """An event that the machine published to one session."""

    session: int
    index: int
    kind: str
    payload: Any = None
    keep: bool = False


class _Accepted(BaseException):
    """Ends the dry run of a command when it reaches `context.accept()`."""


class MachineHarness:
    """Drives one state machine directly and checks its contract at every step.

    It raises `AssertionError` if arguments, results, events or snapshots are not plain data, if a
    query or rejected command changes state, if the wrong items are retained, or if a restored
    machine differs from the original.

    A class, configuration or context call that fails on a server with default limits also fails
    here. The harness implements `Context`, but the machine sees only the members that a server
    would give it. `index`, `time` and `session` are those of the last entry.
    """

    def __init__(
        self,
        kind: type[Machine],
        config: Mapping[str, Any] | None = None,
        *,
        thorough: bool = True,
    ) -> None:
        """Create the machine.

        Args:
            kind: The state machine's class.
            config: The resource's configuration.
            thorough: Compare state at every step. If false, compare only on `restart()`, which is
                faster for large states.
        """
        registry = Registry.of([kind], loggers.warn_of_machine)
        if config:
            types = ResourceTypes(registry, _LIMITS)
            types.check(kind.__name__, kind.type_name, kind.type_version, dict(config))
        self.kind = kind
        self.version = kind.type_version
        """The active machine version. Lower it to test how older entries are applied."""
        self.epoch = 0
        """Increase this and `index` to simulate a restored cluster."""
        self.unix_offset = 0
        """Unix time minus log time, in ms."""
        self.overdue: set[int] = set()
        """The sessions for which `is_overdue()` returns true."""
        self.thorough = thorough
        self.log = MachineLog(kind)
        self.config = dict(config or {})
        self.machine = new_machine(kind, self.config)
        self.index = 0
        self.time = 0
        self.session = 0
        self.deadlines: dict[str, int] = {}
        self.events: list[Event] = []
        self.ended: set[int] = set()
        self.choices: set[tuple[int, int]] = set()
        """The `(session, choice number)` of each `wait_any` call that already has a winner."""
        self._is_trying = False
        self._has_effect = False
        """Whether the current command has published an event, or changed a deadline or retention.

        After such a call to its context, a command must not be rejected.
        """
        self._contexts = Contexts(self)

    def command(self, session: int, operation: Any, *args: Any) -> Any:
        """Apply a command as one log entry.

        Args:
            session: The session ID.
            operation: The machine's method, or its name.
            *args: The operation's arguments.

        Returns:
            The command's result.

        Raises:
            CommandError: The machine rejected the command.
        """
        name = getattr(operation, "__name__", operation)
        self.index += 1
        self.session = session
        before = self.digest()
        tried = self._try(name, args) if self.thorough else None
        self.log.begin(self.index, self.time, session, name, args)
        self._has_effect = False
        try:
            with self._contexts.entry() as context:
                answer = self._call(self.machine.commands[name], context, args)
        except CommandError as error:
            kind = type(error)
            assert type(kind.code) is str, f"the code of {kind.__name__} is no text"
            assert self.digest() == before, f"{name}{args} was refused and changed the state"
            assert tried is not _Accepted, f"{name}{args} was refused behind context.accept()"
            assert not self._has_effect, f"{name}{args} was refused after it had {CHANGED}"
            carry_error(error)
            raise
        finally:
            self.log.end()
        if tried not in (None, _Accepted):
            assert self.digest() == before, (
                f"{name}{args} has changed something: call context.accept() before"
            )
        return answer

    def query(self, session: int, operation: Any, *args: Any) -> Any:
        """Run a query.

        Args:
            session: The session ID.
            operation: The machine's method, or its name.
            *args: The operation's arguments.

        Returns:
            The query's result.
        """
        name = getattr(operation, "__name__", operation)
        self.session = session
        before = self.digest()
        try:
            return self._call(self.machine.queries[name], self._contexts.query(), args)
        finally:
            assert self.digest() == before, f"the query {name}{args} changed the state"

    def advance(self, milliseconds: int) -> None:
        """Advance log time and fire due deadlines in order, with one entry for each due time.

        Args:
            milliseconds: The amount of log time.
        """
        end = self.time + milliseconds
        while self.deadlines and min(self.deadlines.values()) <= end:
            self.index += 1
            self.session = 0
            self.time = min(self.deadlines.values())
            for key in sorted(key for key, at in self.deadlines.items() if at <= self.time):
                if self.deadlines.get(key, end + 1) <= self.time:
                    del self.deadlines[key]
                    self._hook("on_deadline", key)
        self.time = end

    def end(self, session: int) -> None:
        """End a session in one log entry.

        Args:
            session: The session ID.
        """
        self.index += 1
        self.session = 0
        self.ended.add(session)
        self._hook("session_ended", session)

    def hand_over(self, session: int, heir: int) -> None:
        """Transfer a session's grants, reserving them for 50 ms.

        Args:
            session: The session ID.
            heir: The receiving session.
        """
        self.index += 1
        self.session = 0
        self._hook("session_offered", session)
        self.index += 1
        self.session = heir
        self._hook("hand_over", session, heir, self.time + 50)

    def cut(self, session: int) -> bool:
        """Remove a session's subscriptions, as a server does for a slow reader.

        Args:
            session: The session ID.

        Returns:
            Whether it had any.
        """
        self.session = 0
        had_any: bool = self._hook("cut_subscriptions", session)
        return had_any

    def restart(self) -> None:
        """Replace the machine with one restored from its compacted state.

        Raises:
            AssertionError: The restored machine differs from the original.
        """
        before = self.digest(always=True)
        if self.kind.retention is Retention.STATE:
            data = pack(self.machine.snapshot())
            self.machine = new_machine(self.kind, self.config)
            self.machine.restore(unpack(data))
        else:
            remainder = pack(self.machine.remainder()) if self.machine.has_record else None
            if self.thorough:
                for index, ordinal in self.log.useless(self.config, remainder):
                    raise AssertionError(
                        f"item {ordinal} of entry {index} lives, and nothing depends on it: "
                        f"supersede({index}, {ordinal}) is missing"
                    )
            self.machine, self.deadlines = self.log.restore(self.config, remainder)
            assert self.digest(always=True) == before, "restored from its items, it is another one"
            self.log.trim()
            self.machine, self.deadlines = self.log.restore(self.config, remainder)
        assert self.digest(always=True) == before, "the restored machine is another one"

    def digest(self, *, always: bool = False) -> bytes:
        """Return the machine's state as bytes, or empty bytes if `thorough` is off.

        Args:
            always: Compute it even if `thorough` is off.
        """
        if not (self.thorough or always):
            return b""
        parts = [sorted(self.deadlines.items()), len(self.events), self.log.items()]
        return pack([self.machine.snapshot(), *parts])

    def take(self) -> list[Event]:
        """Return the events published to live sessions since the last call."""
        taken, self.events = self.events, []
        return taken

    # The following methods implement the machine's context. `folkmoot.Context` documents them.

    def folkmoot_publish_all(
        self, sessions: Sequence[int], kind: str, payloads: Sequence[object]
    ) -> None:
        """Publish several events of one kind. Internal to built-in machines.

        Args:
            sessions: The recipients, each once.
            kind: The events' name.
            payloads: Plain data for each event. There must be at least one.
        """
        for payload in (payloads[0], *payloads[1:]):  # fails if empty, as on a server
            self.publish(sessions, kind, payload)

    def folkmoot_note_deletion(self, operation: str, count: int, batch_size: int = 0) -> None:
        """Do nothing: the harness has no journal or audit log.

        Args:
            operation: The operation's name. It must contain no key or key prefix.
            count: The number of deleted entries. Nothing is recorded for 0.
            batch_size: The count after which a client repeats the command to delete the rest, or 0.
        """

    def folkmoot_track_record(self) -> None:
        """Do nothing: `restart()` always reads the current state."""

    def accept(self) -> None:
        """End the command here if this is a dry run. Otherwise do nothing."""
        if self._is_trying:
            raise _Accepted

    def publish(
        self, sessions: int | Iterable[int], kind: str, payload: Any = None, *, keep: bool = False
    ) -> None:
        """Record an event for each live session."""
        if not isinstance(kind, str):
            raise wrong_kind(kind)
        self._has_effect = True
        targets: Any = [sessions] if type(sessions) is int else sessions
        for session in sorted(targets) if isinstance(targets, set | frozenset) else targets:
            if session not in self.ended:
                event = pack_event(0, kind, payload, _LIMITS.session_event_bytes_max, keep=keep)
                self.events.append(Event(session, self.index, kind, unpack(event)[2], keep))

    def set_deadline(self, key: str, time: int) -> None:
        """Set or move a deadline."""
        self._has_effect = True
        self.deadlines[key] = checked_deadline(key, time)

    def postpone_deadline(self, key: str, milliseconds: int) -> None:
        """Move a deadline later, if it exists."""
        if key in self.deadlines:
            self.set_deadline(key, self.deadlines[key] + milliseconds)

    def clear_deadline(self, key: str) -> None:
        """Cancel a deadline."""
        Deadlines().clear(0, key)  # reject an invalid key as a server would
        self._has_effect = True
        self.deadlines.pop(key, None)

    def clear_deadlines(self) -> None:
        """Cancel all deadlines."""
        self._has_effect = True
        self.deadlines.clear()

    def retain(self, count: int = 1) -> None:
        """Keep the current log entry through compaction, until its `count` items are superseded."""
        self._has_effect = True
        self.log.retain(self.index, count)

    def restate(self, name: str, *args: Any) -> None:
        """Replace the command that compaction keeps for the current log entry."""
        self.log.restate(self.index, name, args)

    def supersede(self, index: int, ordinal: int = 0) -> None:
        """Mark an item of the entry at `index` as no longer needed."""
        self._has_effect = True
        self.log.supersede(index, ordinal)

    def supersede_all(self, indexes: Iterable[int], parts: Iterable[tuple[int, int]] = ()) -> None:
        """Supersede item 0 of each entry in `indexes`, and each `(index, ordinal)` in `parts`."""
        self._has_effect = True
        for index, ordinal in [*((index, 0) for index in indexes), *parts]:
            self.log.supersede(index, ordinal)

    def lives(self, session: int, request: int = 0) -> bool:
        """Return whether the session is live, and the request can still be granted.

        A request that belongs to a `wait_any` call cannot be granted once that call has a winner.
        """
        choice = session, request >> NUMBER_BITS
        return session not in self.ended and choice not in self.choices

    folkmoot_attempt: int | None = None
    """Always `None`: to a state machine, a lease is a session like any other."""
    folkmoot_until = 0
    """Always 0: the harness applies each command by itself."""

    folkmoot_level = PROGRAM_LEVEL
    """The newest feature level."""

    def folkmoot_carries(self, name: str) -> bool:
        """Return whether the machine was created with a setting.

        Args:
            name: The setting's name.
        """
        return name in self.config

    def folkmoot_override(self, *names: str) -> None:
        """Do nothing: the harness's calls carry no arguments.

        Args:
            *names: The settings that an operator has just set.
        """

    def folkmoot_end_overrides(self) -> dict[str, Any]:
        """Return the configuration that the machine was created with."""
        return dict(self.config)

    def folkmoot_was_released(self, session: int) -> bool:
        """Return `False`: the harness treats the end of every session as the loss of a holder.

        Args:
            session: The session ID.
        """
        hash(session)  # reject an unhashable value, as a server's lookup would
        return False

    def folkmoot_watch_silence(self, session: int) -> bool:
        """Return `False`: no session of the harness has the process lifetime.

        Args:
            session: The session ID.
        """
        hash(session)  # reject an unhashable value, as a server's lookup would
        return False

    def is_overdue(self, session: int) -> bool:
        """Return whether the test has added the session to `overdue`."""
        return session in self.overdue

    def fulfilled(self, session: int, request: int) -> None:
        """Record that a request has won, if it is one alternative of a `wait_any` call."""
        hash(session)  # reject an unhashable value, as a server's lookup would
        if request >> NUMBER_BITS:
            self.choices.add((session, request >> NUMBER_BITS))

    def note(
        self, what: str, session: int, token: int = 0, waited_ms: int = 0, why: str = ""
    ) -> None:
        """Check the arguments. Notes are not kept."""
        check_note(what, session, token, waited_ms, why)

    def worked(self, count: int) -> None:
        """Only validate `count`. Unlike a server, the harness has no work budget to charge."""
        check_work(count)

    def client_name(self, session: int) -> str:
        """Return `client-N` for session N, or an empty string if the session has ended."""
        return "" if session in self.ended else f"client-{session}"

    def _try(self, name: str, args: Any) -> type[BaseException]:
        """Dry-run a command up to `context.accept()`, and assert that nothing has changed.

        Returns `_Accepted` if the command got that far, and otherwise a `CommandError` class.
        """
        self._is_trying, before = True, self.digest()
        try:
            with self._contexts.entry(is_trial=declares(self.kind, "can_be_tried")) as context:
                self._call(self.machine.commands[name], context, args)
        except (_Accepted, CommandError) as ended:
            return type(ended)
        finally:
            self._is_trying = False
            assert self.digest() == before, (
                f"{name}{args} changes something before context.accept(), or without it"
            )
        return CommandError

    def _hook(self, name: str, *args: object) -> Any:
        with self._contexts.entry() as context:
            answer = getattr(hooks_of(self.machine), name)(context, *args)
        bool(answer)  # a server converts every hook's result to bool, which can raise
        return answer

    def _call(self, operation: Any, context: object, args: tuple[Any, ...]) -> Any:
        plain = unpack(pack(list(args)))
        operation.check(plain)
        answer, _ = carry(operation.function(self.machine, context, *plain))
        return unpack(pack(answer))


_UPGRADES = 20
_UPGRADE_STEPS = 10
"""The number of steps to run after each version upgrade.

The machine is restored after each of these steps. That tests whether it can restore the log entries
retained by the old version, before later commands supersede them.
"""


class MachineTwins:
    """Applies the same operations to two harnesses, of which only one is ever restored.

    Their results and events must stay equal, and their states must match byte for byte. With
    `previous`, the harness that is never restored runs that earlier class, and the other runs the
    new class with the earlier version active, as in a rolling upgrade.
    """

    harness: type[MachineHarness] = MachineHarness

    def __init__(
        self,
        kind: type[Machine],
        config: Mapping[str, Any] | None = None,
        previous: type[Machine] | None = None,
    ) -> None:
        self.restored = self.harness(kind, config)
        self.continued = self.harness(previous or kind, config)
        self.restored.version = self.continued.version
        self._which = "restored" if previous is None else "as the new version"

    @property
    def index(self) -> int:
        """The index of the last log entry."""
        return self.continued.index

    @property
    def time(self) -> int:
        """The current log time, in milliseconds."""
        return self.continued.time

    @property
    def machine(self) -> Any:
        """The machine that was never restored."""
        return self.continued.machine

    def command(self, session: int, operation: Any, *args: Any) -> Any:
        """Apply a command to both machines. Return the result, or the class of a CommandError."""
        return self._same(f"{operation}{args}", lambda one: one.command(session, operation, *args))

    def query(self, session: int, operation: Any, *args: Any) -> Any:
        """Run a query on both machines. Return the result, or the class of a CommandError."""
        return self._same(f"{operation}{args}", lambda one: one.query(session, operation, *args))

    def ask_as_servers_do(self, session: int, number: int) -> None:
        """Assert that the read-only hooks that a server calls agree between the two machines.

        `number` serves as both a fencing token and a request ID.
        """
        questions: dict[str, Callable[[MachineHarness], object]] = {
            "owned_by": lambda one: hooks_of(one.machine).owned_by(session),
            "watches_of": lambda one: int(hooks_of(one.machine).watches_of(session)),
            "keeps_open": lambda one: one._hook("keeps_open", session),  # noqa: SLF001
            "has_claim": lambda one: bool(hooks_of(one.machine).has_claim(session, number)),
            "holds_grant": lambda one: bool(one.machine.holds_grant(number)),
            "count_claims": lambda one: hooks_of(one.machine).count_claims(),
            "stays_until": lambda one: int(hooks_of(one.machine).stays_until),
            "idle": lambda one: bool(one.machine.idle()),
        }
        # Unlike `_same`, let a `CommandError` propagate: a hook must not raise one.
        for hook, ask in questions.items():
            one, other = ask(self.restored), ask(self.continued)
            assert one == other, f"{self._which}, {hook} answers {one}, not {other}"

    def _same(self, what: str, call: Callable[[MachineHarness], Any]) -> Any:
        answers = []
        for harness in (self.restored, self.continued):
            try:
                answers.append(call(harness))
            except CommandError as error:
                answers.append(type(error))
        # Compare errors by code, because each version of a module defines its own error classes.
        one, other = (getattr(answer, "code", answer) for answer in answers)
        assert one == other, f"{self._which}, {what} answers {answers[0]}, not {answers[1]}"
        return answers[1]

    def advance(self, milliseconds: int) -> None:
        """Advance log time in both harnesses."""
        self.restored.advance(milliseconds)
        self.continued.advance(milliseconds)

    def end(self, session: int) -> None:
        """End a session in both harnesses."""
        self.restored.end(session)
        self.continued.end(session)

    def hand_over(self, session: int, heir: int) -> None:
        """Transfer a session's grants to the session `heir` in both harnesses."""
        self.restored.hand_over(session, heir)
        self.continued.hand_over(session, heir)

    def cut(self, session: int) -> bool:
        """Remove a session's subscriptions in both harnesses, and return whether it had any."""
        was = self.continued.cut(session)
        assert self.restored.cut(session) is was
        return was

    def restart(self) -> None:
        """Rebuild the machine of the `restored` harness from its compacted state."""
        self.restored.restart()

    def take(self) -> list[Event]:
        """Assert that both machines have equal state, size and new events. Return those events."""
        restored, continued, which = self.restored, self.continued, self._which
        assert restored.digest() == continued.digest(), f"{which}, it is another one"
        stored = hooks_of(restored.machine).stored_bytes
        assert stored == hooks_of(continued.machine).stored_bytes, (
            f"{which}, it counts {stored} bytes"
        )
        events = continued.take()
        assert restored.take() == events, f"{which}, it tells something else"
        return events


def check_machine(
    kind: type[Machine],
    operations: Callable[[Random, int], Iterable[Operation]],
    config: Mapping[str, Any] | None = None,
    *,
    steps: int = 500,
    seed: int = 0,
    previous: type[Machine] | None = None,
    twins: type[MachineTwins] = MachineTwins,
) -> str:
    """Run random commands on a machine and compare it with a repeatedly restored copy.

    A machine with a version above 1 is also tested across the activation of that version.

    Args:
        kind: The state machine's class.
        operations: A function of `(random, number)` that returns candidate operations with their
            arguments. `number` is a recent result, such as a token. Queries among them, and all
            queries without arguments, run before and after each restore.
        config: The resource's configuration.
        steps: Number of steps.
        seed: The random seed.
        previous: An earlier version of the machine. The two must agree until the new version is
            active.
        twins: The class that drives and compares the two copies.

    Returns:
        A digest of all results and events. It should not depend on `PYTHONHASHSEED`.

    Raises:
        AssertionError: The machine violated its contract.
    """
    history = _History(twins(kind, config, previous), operations, Random(seed))
    _check_hooks(kind)
    digest = history.run(steps, seed)
    never = sorted(name for name, fits in history.fitted.items() if not fits)
    assert not never, f"the arguments of {never} have never fitted, so nothing was tested"
    before = kind.type_version - 1 if previous is None else previous.type_version
    for _ in range(_UPGRADES if kind.type_version > 1 else 0):
        history = _History(twins(kind, config), operations, history.random)
        history.go_over_to(before)
        history.run(steps // _UPGRADES, seed)
        history.go_over_to(kind.type_version)
        history.run(_UPGRADE_STEPS, seed, always_restores=True)
    return digest


def _check_hooks(kind: type[Machine]) -> None:
    for name, hook in kind.folkmoot_shadowed.items():
        if name not in kind.commands and name not in kind.queries:
            form = f"@property def {name}(self)"
            if not isinstance(hook, property):
                form = f"def {name}({', '.join(inspect.signature(hook).parameters)})"
            raise AssertionError(
                f"servers ignore {kind.__name__}.{name}, because it does not have the form of that "
                f"hook: define it as `{form}`, or rename it if it is unrelated"
            )


@attrs.define
class _History:
    """The random steps of `check_machine`."""

    both: MachineTwins
    operations: Callable[[Random, int], Iterable[Operation]]
    random: Random
    story: list[str] = attrs.field(factory=list)
    fitted: dict[str, bool] = attrs.field(factory=dict)
    """For each operation, whether any generated arguments have passed its signature check."""
    numbers: list[int] = attrs.field(factory=lambda: [0])
    sessions: list[int] = attrs.field(factory=lambda: [1, 2, 3])

    def run(self, steps: int, seed: int, *, always_restores: bool = False) -> str:
        """Run `steps` random steps, and return a digest of all results and events."""
        digest = sha256()
        try:
            for _ in range(steps):
                self.step()
                if always_restores:
                    self._restart()
                told = [[one.session, one.kind, one.payload] for one in self.both.take()]
                digest.update(pack([self.story[-1], told]))
                _check_idle(self.both.restored)
        except Exception as error:
            error.add_note("\n".join([f"The last steps under seed {seed}:", *self.story[-20:]]))
            raise
        return digest.hexdigest()

    def go_over_to(self, version: int) -> None:
        """Activate a machine version in both harnesses."""
        self.story.append(f"version {version} is in force")
        self.both.restored.version = self.both.continued.version = version

    def step(self) -> None:
        chance = self.random.random()
        if chance < 0.03:
            self._restart()
        elif chance < 0.06:
            self._end_session()
        elif chance < 0.07:
            session = self.random.choice(self.sessions)
            self.story.append(f"session {session} does not read its events")
            self.both.cut(session)
        elif chance < 0.08:
            silent = {self.random.choice(self.sessions)}
            self.story.append(f"sessions {silent} are overdue")
            self.both.restored.overdue = self.both.continued.overdue = silent
        elif chance < 0.15:
            self.story.append("time passes")
            self.both.advance(self.random.randrange(20))
        else:
            self._command()

    def _restart(self) -> None:
        self.story.append("queries")
        self._ask()
        self.story[-1] = "restart, then queries"
        self.both.restart()
        self.story[-1] += f" -> {sha256(pack(self._ask())).hexdigest()[:8]}"

    def _ask(self) -> list[str]:
        """Compare the hooks and queries of both machines, and return the queries' results.

        This finds differences that commands may not reveal, such as a field missing from `snapshot`
        or a stale cache. Nothing is compared if the harnesses run different classes, as with
        `previous`.
        """
        both = self.both
        if both.restored.kind is not both.continued.kind:
            return []  # query results are not replicated, so they may differ between versions
        for session in self.sessions:
            for number in self.numbers:
                both.ask_as_servers_do(session, number)
        queries = both.machine.queries
        asked: list[Operation] = [(name, []) for name, one in queries.items() if not one.required]
        asked += [one for one in self._draw() if one[0] in queries]
        return [str(self._call(both.query, self.sessions[0], *one)) for one in asked]

    def _end_session(self) -> None:
        random, sessions = self.random, self.sessions
        ended = sessions.pop(random.randrange(len(sessions)))
        sessions.append(max(*sessions, ended) + 1)
        self.story.append(f"session {ended} ends")
        if random.random() < 0.5:
            heir = random.choice(sessions)
            self.story[-1] += f", and {heir} takes over"
            self.both.hand_over(ended, heir)
        self.both.end(ended)

    def _command(self) -> None:
        commands = [one for one in self._draw() if one[0] not in self.both.restored.kind.queries]
        (name, args), session = self.random.choice(commands), self.random.choice(self.sessions)
        self.story.append(f"session {session}: {name} {args}")
        answer = self._call(self.both.command, session, name, args)
        self.story[-1] += f" -> {answer}"
        self.numbers = [*self.numbers[-20:], *(each for each in _flat(answer) if type(each) is int)]

    def _draw(self) -> list[Operation]:
        drawn = self.operations(self.random, self.random.choice(self.numbers))
        return [(getattr(name, "__name__", name), args) for name, args in drawn]

    def _call(self, call: Callable[..., Any], session: int, name: str, args: list[Any]) -> Any:
        answer = call(session, name, *args)
        self.fitted[name] = self.fitted.get(name) or _fits(self.both.machine, name, args)
        return answer


def _fits(machine: Machine, name: str, args: list[Any]) -> bool:
    try:
        (machine.commands.get(name) or machine.queries[name]).check(unpack(pack(args)))
    except CommandError:
        return False
    return True


def _check_idle(harness: MachineHarness) -> None:
    """Assert that an idle machine equals a new one, because servers remove idle machines.

    A machine with a nonzero `stays_until` is not checked.
    """
    machine = harness.machine
    # An idle machine with `stays_until` may still store its last fencing token. A server removes it
    # only once the log index has reached that token, so losing the token is harmless.
    if machine.idle() and not hooks_of(machine).stays_until:
        state = machine.snapshot()
        assert pack(state) == pack(new_machine(harness.kind, harness.config).snapshot()), (
            f"it says that it is idle (is_empty), so a server would forget this: {state}"
        )


def _flat(answer: Any) -> Iterable[Any]:
    return answer if isinstance(answer, list) else [answer]


publish(globals(), "folkmoot.testing")
