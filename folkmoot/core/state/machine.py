"""The contract between a replicated state machine and the multiplexer that drives it.

Pure: no I/O, no clock, no randomness. This is what built-in primitives and users' own machines are
written against.

A machine is a plain class. Methods marked `@command` change the state and are reached only through
the log; methods marked `@query` read it. The first argument after `self` is a context, the others
are the operation's arguments, which are checked against the method's annotations before it is
called:

    class Greeter(Machine):
        type_name = "example.greeter"

        def __init__(self, config: Mapping[str, Any]) -> None:
            self.names: list[str] = []

        @command
        def greet(self, context: Context, name: str) -> int:
            self.names.append(name)
            return context.index

        @query
        def all(self, context: QueryContext) -> list[str]:
            return self.names

        def snapshot(self) -> Any: return self.names
        def restore(self, data: Any) -> None: self.names = list(data)

What a machine may do while it applies: change its own state, return plain data (what msgpack can
carry; a copy is taken, so it may go on changing what it returned), raise a `CommandError` BEFORE it
has changed anything, publish events to sessions, set and clear deadlines. What it may not do: read
clocks, randomness, the environment or the hash order of strings, or do I/O. Whatever else it raises
is a bug on every replica at once: its resource is broken from that entry on
(core/state/machine_faults.py).

A machine hears of a session first by a command of it, and last by `session_ended`: when the session
is closed or expires, or when its client closes this resource alone. Between the two the session has
the resource OPEN. A resource that no session has open and that is `idle` is removed.

Who drives it: `core/state/multiplexer.py`, on every server alike, one entry after another.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, ClassVar, Protocol, Self, TypeVar, cast

from folkmoot.core import lazy_attrs
from folkmoot.core.config import LimitsConfig
from folkmoot.core.diagnostics import loggers
from folkmoot.core.errors import ConfigError, UsageError
from folkmoot.core.protocol.levels import PROGRAM, PROGRAM_LEVEL, REPLACED, SETTING, Levels
from folkmoot.core.state.access.policy import ACTIONS, ANYBODY, Action
from folkmoot.core.state.hooks import ASSIGNABLE, Unshadowed, check_hooks, shadowed_hooks
from folkmoot.core.state.signature import Operation, Rule, operation_of, rule_of

F = TypeVar("F", bound=Callable[..., Any])

ITEM_BYTES = 100
"""What a key, a message or a job counts for in `stored_bytes` beside its own bytes."""


class QueryContext(Protocol):
    """The context of a query. `index` and `time` are those of the last applied entry."""

    index: int
    time: int
    session: int

    def client_name(self, session: int) -> str:
        """Return a session's client name, or an empty string if the session has ended.

        Args:
            session: The session ID.
        """
        ...

    def lives(self, session: int, request: int = 0) -> bool:
        """Return whether a session is alive and still wants a request fulfilled.

        Check this before granting anything, because `session_ended()` can run in a later batch.

        Args:
            session: The session ID.
            request: A waiting request, or 0. It is no longer wanted once another request of the
                same `wait_any()` call has been fulfilled.
        """
        ...


class Context(QueryContext, Protocol):
    """The context of a command, a deadline or the end of a session.

    `index` is the entry's log index. It increases strictly over the cluster's lifetime, so it can
    serve as a version or token.

    `time` is log time in milliseconds, the only clock that a machine may use. It never decreases,
    and pauses while there is no leader.

    `session` is the session that issued the command, or 0 outside a command.
    """

    @property
    def version(self) -> int:
        """The machine's `type_version` that all members support as of this entry.

        Gate every change in behaviour on it: `if context.version >= 2: ...`.
        """
        ...

    @property
    def epoch(self) -> int:
        """The number of times that the cluster was restored or recovered.

        After an increase, acknowledged commands may have been lost. `index` is beyond all of them.
        """
        ...

    @property
    def folkmoot_attempt(self) -> int | None:
        """`None`, unless the command acts for a lease. Internal to built-in machines.

        A lease can repeat a request. The attempt is then a number that identifies one call, so that
        a caller that gives up cannot withdraw a grant on which another call relies. 0 means that
        the command is unconditional.
        """
        ...

    def folkmoot_was_released(self, session: int) -> bool:
        """Return whether an ended session is a lease that its holder revoked.

        Internal to built-in machines.

        Args:
            session: The session ID.
        """
        ...

    def folkmoot_publish_all(
        self, sessions: Sequence[int], kind: str, payloads: Sequence[object]
    ) -> None:
        """Publish several events of one kind. Internal to built-in machines.

        Args:
            sessions: The recipients, each once.
            kind: The events' name.
            payloads: Plain data for each event. There must be at least one.
        """
        ...

    def folkmoot_track_record(self) -> None:
        """Announce that the machine is about to set `has_record`. Internal to built-in machines."""
        ...

    def accept(self) -> None:
        """Declare that the command has passed validation and is about to change state.

        Call it once, after the last possible `CommandError` and before the first change.
        Transactions use it to try a command without applying it. A command that returns without
        calling it aborts the transaction.
        """
        ...

    def worked(self, count: int) -> None:
        """Report expensive work, so that the server can defer other work to the next batch.

        Args:
            count: Number of items that this call processed.
        """
        ...

    def note(
        self, what: str, session: int, token: int = 0, waited_ms: int = 0, why: str = ""
    ) -> None:
        """Record an event for `folkmoot explain`. Notes are not part of the replicated state.

        More than 500 characters in `what` and `why` together break the resource. Truncate text that
        comes from a client.

        Args:
            what: A word or two, such as `"granted"`.
            session: The affected session, or 0.
            token: The fencing token, if any.
            waited_ms: How long the request waited, in milliseconds.
            why: The reason for the event.
        """
        ...

    def is_overdue(self, session: int) -> bool:
        """Return whether a session's client may be dead.

        This is true after half a session timeout of silence, and for one timeout after an election
        that the session lived through.

        Args:
            session: The session ID.
        """
        ...

    def fulfilled(self, session: int, request: int) -> None:
        """Mark a request as fulfilled, which cancels the others in its `wait_any()` call.

        Args:
            session: The session ID.
            request: The request number that the client chose.
        """
        ...

    def publish(
        self,
        sessions: int | Iterable[int],
        kind: str,
        payload: object = None,
        *,
        keep: bool = False,
    ) -> None:
        """Send an event to one or more sessions.

        If a session reads too slowly, a `"resync"` replaces its events and `cut_subscriptions()` is
        called after the entry. Beyond 200,000 events in a batch, the rest are dropped and every
        session that has the resource open gets `"resync"`.

        A watch receives the kinds listed in its `changes`. For direct access, pass
        `resource.listen` an object with `on_event(index, kind, payload)` and
        `on_state(state, cause)`. These callbacks must not block or raise, and such a client must
        subscribe again after losing its session.

        Args:
            sessions: The recipients, in order. Ended sessions are skipped.
            kind: The event's name. `"resync"`, `"deleted"` and `"broken"` need feature level 2.
                Prefer other names: listeners also receive the server's events under these.
            payload: Plain data, encoded once for all recipients.
            keep: Never drop the event, as needed for grants. A session that cannot accept it is
                ended.
        """
        ...

    def set_deadline(self, key: str, time: int) -> None:
        """Schedule `on_deadline(context, key)`, replacing any deadline with that key.

        Deadlines fire in order, between entries. If thousands are due at once, some fire a few
        entries later.

        Args:
            key: The deadline's key.
            time: The log time, in milliseconds.
        """
        ...

    def postpone_deadline(self, key: str, milliseconds: int) -> None:
        """Move a deadline later, if it exists.

        Args:
            key: The deadline's key.
            milliseconds: The log time to add.
        """
        ...

    def clear_deadline(self, key: str) -> None:
        """Cancel a deadline, if it exists.

        Args:
            key: The deadline's key.
        """
        ...

    def clear_deadlines(self) -> None:
        """Cancel all of the machine's deadlines. Much faster than cancelling each one."""
        ...

    def retain(self, count: int = 1) -> None:
        """Declare that this entry owns items that must survive compaction.

        Call it at most once, only from a command, and only with `Retention.ENTRIES`.

        Args:
            count: Number of items. Their ordinals run from 0 to `count - 1`.
        """
        ...

    def restate(self, name: str, *args: object) -> None:
        """Retain this entry as a different command. Call it after `retain()`.

        Use it when the effect depends on earlier state: retain an increment as a `set` of the sum.
        `restore_item()` and `trim()` receive the replacement. Keep it about as small as the
        original, because compaction estimates its memory and disk needs from the log's size.

        Args:
            name: The command's name.
            *args: The command's arguments.
        """
        ...

    def supersede(self, index: int, ordinal: int = 0) -> None:
        """Declare that a retained item no longer exists.

        Call it once per item. Superseding an item that the resource does not own breaks the
        resource.

        Args:
            index: The log index of the entry that owns the item.
            ordinal: The item's ordinal within that entry.
        """
        ...

    def supersede_all(self, indexes: Iterable[int], parts: Iterable[tuple[int, int]] = ()) -> None:
        """Supersede many items at once.

        Args:
            indexes: The entries whose item 0 is superseded.
            parts: `(index, ordinal)` pairs for other items.
        """
        ...


class RestoreContext(Protocol):
    """The context of `restore_item()`, with the original entry's `index`, `time` and `session`."""

    index: int
    time: int
    session: int

    def set_deadline(self, key: str, time: int) -> None:
        """Restore the item's deadline.

        Args:
            key: The deadline's key.
            time: The log time, in milliseconds.
        """
        ...


def command(function: F) -> F:
    """Mark a method as a command, which is replicated through the log and may change state.

    To reject a call, raise a `CommandError` before changing anything. The client receives the
    error's message, `code` and `data`. A code reserved for the protocol, such as that of
    `ResourceDeleted`, arrives only in the message.

    Variadic and keyword-only parameters and mutable defaults are not allowed. Registration
    validates the class and raises `UsageError` if a signature, name or required method is wrong.

    Args:
        function: The method to mark.
    """
    function.folkmoot_operation = "command"  # type: ignore[attr-defined]
    return function


def frees(function: F) -> F:
    """Mark a command that shrinks the state or releases something.

    It is accepted while other commands fail with `StorageFull`, so it must never grow the state,
    however often it is called.

    Args:
        function: The method to mark.
    """
    return frees_if(_always)(function)


def _always(*args: object) -> bool:
    return True


def frees_if(condition: Callable[..., bool]) -> Callable[[F], F]:
    """Mark a command that may be called as `frees` says with some arguments: those of which
    `condition` says so.
    """

    def mark(function: F) -> F:
        function.folkmoot_frees = condition  # type: ignore[attr-defined]
        return function

    return mark


def needs(action: Action) -> Callable[[F], F]:
    """Set the permission that an operation requires.

    By default a query requires `"read"`, and a command requires its class's `action`.

    Args:
        action: The required permission.

    Returns:
        A method decorator.
    """

    def mark(function: F) -> F:
        function.folkmoot_action = action  # type: ignore[attr-defined]
        return function

    return mark


OlderCommand = Callable[..., tuple[str, list[Any]] | None]


@lazy_attrs.frozen
class LevelRule:
    """The feature level that a command or a creation setting needs. See `needs_level`."""

    level: int | Callable[..., int]
    feature: str
    instead: OlderCommand | None = None
    is_used_by: Callable[[Mapping[str, Any]], object] = bool
    """For a setting: whether a resource that is created with these settings uses the feature."""

    def level_for(self, args: Sequence[object]) -> int:
        """Return the level that a call with these arguments needs."""
        return self.level if isinstance(self.level, int) else self.level(*args)


def needs_level(
    level: int | Callable[..., int], feature: str = "", instead: OlderCommand | None = None
) -> Callable[[F], F]:
    """Mark a command that stays out of the log until a feature level is in force.

    Args:
        level: The level that added the command, or a function from a call's arguments to the level
            that it needs. A function that can exceed `AUTOMATIC_LEVEL` needs a `feature`.
        feature: The name by which users know the new feature. If it is given, the first call
            that would succeed raises the level. Otherwise calls are refused until it is in force.
        instead: Takes the machine and the arguments of a valid call. It returns None if the call
            uses the feature, and otherwise the name and arguments of an older command with the same
            effect. It raises CommandError if there is no such command.
    """

    def mark(function: F) -> F:
        function.folkmoot_level = LevelRule(level, feature, instead)  # type: ignore[attr-defined]
        return function

    return mark


def operates(function: F) -> F:
    """Mark an administrative command, such as an eviction. It requires `"admin"`.

    Args:
        function: The method to mark.
    """
    return needs("admin")(function)


def for_anybody(function: F) -> F:
    """Mark an operation of the servers' own that needs no right."""
    function.folkmoot_action = ANYBODY  # type: ignore[attr-defined]
    return function


def declared_action(function: Callable[..., object]) -> str:
    """Return what an operation of the servers' own needs. None of these has a default."""
    action: str | None = getattr(function, "folkmoot_action", None)
    if action is None:
        raise UsageError(f"{function.__qualname__} does not say which right it needs: mark it")
    return action


def query(function: F) -> F:
    """Mark a method as a query, which must not change state.

    Args:
        function: The method to mark.
    """
    function.folkmoot_operation = "query"  # type: ignore[attr-defined]
    return function


class Retention(enum.Enum):
    """How a machine's state survives log compaction.

    With `ENTRIES`, an item must be reconstructible from its log entry alone. Some cases need more:

    * If the result depends on earlier state, as in `add(key, 1)`, call
      `context.restate("set", key, 8)` to restore the entry as that operation.
    * For small state that belongs to no entry, implement `remainder()` and
      `restore_remainder(data)`. It cannot have deadlines.
    * If few items of a large entry remain, implement the class method `trim`.
    * For watches, derive from `kit.SubscribedMachine`, and pass `subscribe` entries to
      `self.restore_subscription(context, args)`.
    * `restore_item` receives no version. Under a new `type_version`, use `context.restate` to
      record an operation that is restored unambiguously.
    """

    STATE = "state"
    """`snapshot()` and `restore()` carry the whole state. The default, suited to small states."""
    ENTRIES = "entries"
    """The state is a set of items, each owned by a log entry and rebuilt by `restore_item()`."""


class Machine:
    """Base class of replicated state machines. An instance is one resource on one server.

    - The same entries produce the same state, results and events on every server.
    - A restored machine behaves exactly like the original.
    - A command raises `CommandError` only before it has changed anything.

    With `Retention.ENTRIES`, call `context.retain()` when a command creates an item and
    `context.supersede(index)` when one is removed. An item must be recoverable from its own entry:
    the name, arguments, index, log time and session.

    The optional hooks, by purpose:

    - Remove a resource when it is empty and unused: `idle()`, or `is_empty()` in kit classes.
    - Validate `fence=(resource.resource_id, token)`: `holds_grant`.
    - Take part in transactions: `can_be_tried = True` for one command, and `draft` for several;
      `events_of` and `count_claims` for the event limit.
    - Admit a command when disk or memory is low: `@kit.frees`.
    - Require a permission other than `write` for a command or `read` for a query: `action`,
      `@kit.needs("publish")`, `@kit.operates`.
    - Report expensive work, so that other work moves to the next batch: `context.worked`.
    - Count towards quotas: `stored_bytes`.
    - Appear in the web console and `folkmoot explain`: `owned_by`, a `describe` query,
      `context.note`.
    - Take part in deadlock detection: `has_claim`, `is_before`, `held_up`.
    - Support `wait_any`, as kit classes do: `context.lives`, `context.fulfilled`.
    - Transfer grants in a handover: `hand_over`, `session_offered`.
    - Keep unique numbers unique after a restore, which loses recent commands: `context.index`, or
      skip ahead when `context.epoch` rises.
    """

    type_name: ClassVar[str] = ""
    type_version: ClassVar[int] = 1
    retention: ClassVar[Retention] = Retention.STATE
    is_proven: ClassVar[bool] = False
    """Skip the server's ownership check on superseded items (`ENTRIES` only). Set it only if
    randomized tests show that the machine supersedes only its own items. Not inherited.
    """
    can_be_tried: ClassVar[bool] = False
    """Whether every command calls `context.accept()`, as transactions require. Not inherited."""
    configuration: ClassVar[Mapping[str, Any]] = {}
    """The allowed settings and their types: `{"burst": Annotated[int, Between(1, 100)]}`."""
    action: ClassVar[Action] = "write"
    """The permission that commands require, unless they are marked with `needs()`."""
    folkmoot_actions: ClassVar[Mapping[str, str]] = {}
    """The right that each operation needs, by name. Named so that no user's name collides."""
    commands: Mapping[str, Operation] = {}
    """By name, like `queries`. A resource's machine has both as its cluster's limits make them."""
    queries: Mapping[str, Operation] = {}
    settings: ClassVar[Mapping[str, Rule]] = {}
    """What `configuration` says, read once."""
    folkmoot_settings: ClassVar[Mapping[str, Rule]] = settings
    """The same, even if a subclass uses the name `settings` for something else."""
    folkmoot_setting_rules: ClassVar[Mapping[str, LevelRule]] = {}
    """The settings that need a feature level, as `needs_level` marks commands."""
    folkmoot_shadowed: ClassVar[Mapping[str, Any]] = {}
    """The defaults of the hooks whose names the class uses for something else."""
    folkmoot_shapes: ClassVar[Mapping[str, Sequence[Any]]] = {}
    """How its commands and settings are called: each member that connects is told."""
    folkmoot_is_configured: bool = False
    """Whether `folkmoot_config()` has replaced the settings that the resource was created with."""
    has_record: bool = True
    """Whether something of the state is not owed to entries. Found out by `Registry`."""

    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        commands, queries = dict(cls.commands), dict(cls.queries)
        for name, function in vars(cls).items():
            marked = getattr(function, "folkmoot_operation", None)
            if marked != "command" and hasattr(function, "folkmoot_frees"):
                raise UsageError(f"{cls.__name__}.{name} is marked @frees and is no @command")
            if marked:
                (commands if marked == "command" else queries)[name] = operation_of(
                    cls.__name__, function
                )
        cls.commands, cls.queries = commands, queries
        cls.folkmoot_actions = {
            name: getattr(operation.function, "folkmoot_action", usual)
            for operations, usual in ((queries, "read"), (commands, _default_action(cls)))
            for name, operation in operations.items()
        }
        declared = cls.configuration.items() if hasattr(cls.configuration, "items") else ()
        settings = {name: rule_of(hint).under(LimitsConfig()) for name, hint in declared}
        if cls.settings is cls.folkmoot_settings:
            cls.settings = settings
        cls.folkmoot_settings = settings
        cls.folkmoot_shapes = {
            **{name: operation.shape() for name, operation in commands.items()},
            **{SETTING + name: [1, str(rule)] for name, rule in settings.items()},
        }
        for flag in ("is_proven", "can_be_tried"):
            if flag not in vars(cls) and declares(cls, flag):
                setattr(cls, flag, False)
        cls.folkmoot_shadowed = shadowed_hooks(cls, Machine)
        for name, default in cls.folkmoot_shadowed.items():
            if isinstance(default, property) and getattr(cls, name) is default:
                setattr(cls, name, ASSIGNABLE)
        by_entries = cls.retention is Retention.ENTRIES
        cls.has_record = not by_entries or cls.remainder is not Machine.remainder

    def __init__(self, config: Mapping[str, Any]) -> None:
        """Create the empty state.

        Args:
            config: Plain data, fixed when the resource is created.

        Raises:
            ConfigError: `config` does not match `configuration`.
        """
        for name, value in config.items():
            rule = self.folkmoot_settings.get(name)
            if rule is None:
                known = ", ".join(self.folkmoot_settings) or "none"
                raise ConfigError(f"a {self.type_name} has no setting {name!r}; it has {known}")
            wrong = rule.fault(value)
            if wrong is not None:
                raise ConfigError(f"{name} of a {self.type_name} {wrong}")

    def folkmoot_config(self) -> dict[str, Any]:
        """Return the settings in effect, if they can change. Internal to built-in machines."""
        return {}

    @property
    def folkmoot_has_large_record(self) -> bool:
        """Whether `remainder()` has megabytes of byte strings. Internal to built-in machines."""
        return False

    def folkmoot_created(self, index: int) -> None:
        """Note the creation of the resource. Internal to configured built-in machines.

        Args:
            index: The log index that creates it.
        """

    def folkmoot_restored(self, index: int) -> None:
        """Note that the cluster starts from a backup. Internal to configured built-in machines.

        Args:
            index: The first log index of the new cluster.
        """

    @property
    def stored_bytes(self) -> int:
        """Return the approximate stored size, for quotas. Must be cheap and deterministic."""
        return 0

    @property
    def snapshot_bytes(self) -> int | None:
        """Return the approximate size of `snapshot()`. Must be cheap and deterministic.

        Servers compare only small snapshots with each other. `None` means unbounded, and excludes
        the snapshot from the comparison.
        """
        return self.stored_bytes if self.retention is Retention.STATE else None

    def watches_of(self, session: int) -> int:
        """Return the number of a session's subscription filters, for quotas.

        Args:
            session: The session ID.
        """
        return 0

    def folkmoot_report_watches(self, changed: Callable[[int], None]) -> None:
        """Report later changes to the watches that quotas count. Internal to built-in machines.

        Args:
            changed: To be called with the ID of each session whose count changes.
        """

    def owned_by(self, session: int) -> dict[str, int]:
        """Return counts of what a session owns, such as `{"seats": 2}`. Must not change state.

        Args:
            session: The session ID.
        """
        return {}

    def events_of(self, name: str, args: list[Any]) -> int:
        """Return an estimate of the events that a command publishes, for the transaction limit.

        Args:
            name: The command's name.
            args: The command's arguments.
        """
        return 0

    def count_claims(self) -> int:
        """Return the number of holders and waiters, which count towards the transaction limit."""
        return 0

    def draft(self, empty: Self, commands: Sequence[tuple[str, list[Any]]]) -> bool:
        """Copy the state that a transaction's commands depend on into an empty machine.

        The commands run on the copy first. It must reject whatever this machine would reject, and
        share no state that they modify.

        Args:
            empty: The machine to copy into.
            commands: The commands, as `(name, arguments)` pairs.

        Returns:
            Whether a copy was made. If not, a transaction can contain only one of the commands.
        """
        return False

    def session_ended(self, context: Context, session: int) -> None:
        """Release everything owned by a session that has ended or closed this resource.

        This can run in a later batch if the session had thousands of resources open, or ended
        before its timeout.

        A lease can own the same state, with no change to the machine. Pass `lease=` to the
        resource's `command` or `send`, or to a proxy's `_write`, `_hold` or `_obtain`. The machine
        then sees the lease's number as `context.session`, and this method runs when the lease
        expires or is revoked.

        Args:
            context: The context of the current log entry.
            session: The session ID.
        """

    def folkmoot_drop_claim(self, context: Context, session: int, request: int) -> None:
        """End a claim whose caller went away before receiving it. Internal to built-in machines.

        Args:
            context: The context of the current log entry.
            session: The session or lease that owns the claim.
            request: The request number that the client chose.
        """

    def session_offered(self, context: Context, session: int) -> None:
        """Prepare for a hand-over. Either `hand_over()` or the end of the session follows.

        Args:
            context: The context of the current log entry.
            session: The session ID.
        """

    def hand_over(self, context: Context, session: int, heir: int, until: int) -> None:
        """Transfer a session's grants under new tokens. Anything left ends with the session.

        Args:
            context: The context of the current log entry.
            session: The session ID.
            heir: The receiving session.
            until: The log time at which grants that the receiver has not acquired are released.
        """

    def on_deadline(self, context: Context, key: str) -> None:
        """Handle a deadline that is due.

        Args:
            context: The context of the current log entry.
            key: The deadline's key.
        """

    def cut_subscriptions(self, context: Context, session: int) -> bool:
        """Remove the subscriptions of a session that is not reading its events.

        Args:
            context: The context of the current log entry.
            session: The session ID.

        Returns:
            Whether it had any.
        """
        return False

    def keeps_open(self, context: Context, session: int) -> bool:
        """Return whether the resource must stay open for a session that no longer uses it.

        Args:
            context: The context of the current log entry.
            session: The session ID.
        """
        return False

    def holds_grant(self, token: int) -> bool:
        """Return whether a grant is held. If not, writes fenced with it are rejected.

        Args:
            token: The grant's fencing token.
        """
        return False

    def has_claim(self, session: int, request: int) -> bool:
        """Return whether a request is waiting or holding. Used to detect deadlocks.

        Args:
            session: The session ID.
            request: The request number that the client chose.
        """
        return False

    def is_before(self, session: int, request: int, waiting: Sequence[tuple[int, int]]) -> bool:
        """Return whether a request holds something or is queued ahead of one in `waiting`.

        Args:
            session: The session ID.
            request: The request number that the client chose.
            waiting: The waiting requests, as `(session, request)` pairs.
        """
        return False

    def held_up(
        self, waiting: Sequence[tuple[int, int]], others: Sequence[tuple[int, int]]
    ) -> Collection[tuple[int, int]]:
        """Return the waiting requests that cannot be granted while `others` remain.

        Args:
            waiting: The waiting requests, as `(session, request)` pairs.
            others: The holders and waiters assumed to remain. All the rest eventually leave.
        """
        return ()

    @property
    def stays_until(self) -> int:
        """Return the log index until which the resource is kept, even if it is idle.

        Use it when fencing tokens run ahead of the log, or to preserve settings. Explicit deletion
        also waits for this index if it is near.
        """
        return 0

    def idle(self) -> bool:
        """Return whether the machine is equivalent to a new one and owns no items.

        An idle resource is removed once no session has it open.
        """
        return False

    def snapshot(self) -> Any:
        """Return the whole state as plain data, in a deterministic order.

        It feeds `restore()` with `STATE`, and comparisons between servers with either retention.
        Include the entry that owns each item.
        """
        raise NotImplementedError(f"{type(self).__name__}.snapshot")

    def restore(self, data: Any) -> None:
        """Load a snapshot into a new machine (`STATE` only). The server restores deadlines.

        Args:
            data: The result of `snapshot()`.
        """
        raise NotImplementedError(f"{type(self).__name__}.restore")

    def remainder(self) -> Any:
        """Return the small part of the state that no entry owns, as plain data (`ENTRIES` only)."""
        return None

    def restore_remainder(self, data: Any) -> None:
        """Load the remainder into a new machine, before any items (`ENTRIES` only).

        Args:
            data: The result of `remainder()`.
        """
        raise NotImplementedError(f"{type(self).__name__}.restore_remainder")

    def restore_item(
        self, context: RestoreContext, name: str, args: list[Any], ordinals: Sequence[int]
    ) -> None:
        """Rebuild the live items of one entry (`ENTRIES` only).

        Calls arrive in log order. The entry already took effect, so check no conditions and publish
        no events.

        Args:
            context: The context of the original entry.
            name: The command's name.
            args: The command's arguments, possibly reduced by `trim()`.
            ordinals: The ordinals of the entry's live items.
        """
        raise NotImplementedError(f"{type(self).__name__}.restore_item")

    @classmethod
    def trim(cls, name: str, args: list[Any], ordinals: Sequence[int]) -> tuple[str, list[Any]]:
        """Reduce an entry to what its live items need (`ENTRIES` only).

        It runs in another thread and must be pure. Items keep their ordinals.

        Args:
            name: The command's name.
            args: The command's arguments.
            ordinals: The ordinals of the entry's live items.

        Returns:
            The name and arguments to pass to `restore_item()` or to a later `trim()`.
        """
        return name, args


@lazy_attrs.frozen
class Registry:
    """The machines by type name. Built-ins and users' own take the same road."""

    machines: Mapping[str, type[Machine]]
    replaced: tuple[str, ...] = ()
    """The built-in type names that custom machines have taken."""

    @property
    def levels(self) -> Levels:
        """What a program with these machines knows (core/protocol/levels.py)."""
        versions = {name: kind.type_version for name, kind in self.machines.items()}
        return {PROGRAM: PROGRAM_LEVEL, **versions, **{REPLACED + one: 2 for one in self.replaced}}

    @classmethod
    def of(cls, kinds: Iterable[type[Machine]]) -> Registry:
        """Check and register machine classes. Raises UsageError naming class and fault."""
        machines: dict[str, type[Machine]] = {}
        replaced = []
        for kind in kinds:
            if type(kind.type_name) is not str or not kind.type_name:
                raise UsageError(f"{kind.__name__} has no type_name")
            if type(kind.type_version) is not int or kind.type_version < 1:
                raise UsageError(
                    f"{kind.__name__}.type_version is {kind.type_version!r}: it is an int, from 1"
                )
            if other := machines.get(kind.type_name):
                if not _may_replace(kind, other):
                    raise UsageError(
                        f"{kind.__name__} and {other.__name__} are both {kind.type_name!r}: "
                        "give yours another type_name"
                    )
                replaced.append(kind.type_name)
            check_hooks(kind)
            _check_retention(kind)
            _check_actions(kind)
            machines[kind.type_name] = kind
        return cls(machines, tuple(replaced))


def hooks_of(machine: Machine) -> Machine:
    """Return the object on which to call a machine's optional hooks (core/state/hooks.py)."""
    return cast("Machine", Unshadowed(machine)) if machine.folkmoot_shadowed else machine


def declares(kind: type[Machine], flag: str) -> bool:
    """Return whether a class sets a flag, rather than having an unrelated member of that name."""
    value = getattr(kind, flag)
    return isinstance(value, int) and bool(value)


def _default_action(kind: type[Machine]) -> str:
    """Return the nearest `action` among a class and its bases that names a right."""
    declared: list[str] = [vars(base).get("action", "") for base in kind.__mro__]
    return next(one for one in declared if one in ACTIONS)


def is_built_in(kind: type[Machine]) -> bool:
    """Return whether a class is one of Folkmoot's own primitives."""
    return kind.__module__.startswith("folkmoot.primitives.")


def _may_replace(kind: type[Machine], other: type[Machine]) -> bool:
    """Return whether `kind` may have had its type name before the built-in `other` existed."""
    return (
        is_built_in(other)
        and not issubclass(kind, other)
        and other.type_name not in _ORIGINAL_TYPES
        and not other.type_name.startswith("folkmoot.")
    )


_ORIGINAL_TYPES = "map", "lock", "election", "counter", "topic"
_NEEDED = {
    Retention.STATE: ("snapshot", "restore"),
    Retention.ENTRIES: ("snapshot", "restore_item"),
}
_FOREIGN = {
    Retention.STATE: ("remainder", "restore_remainder", "restore_item", "trim"),
    Retention.ENTRIES: ("restore",),
}


def _check_actions(kind: type[Machine]) -> None:
    """Raise UsageError for an operation of which it is not known who may do it."""
    action: object = kind.action
    if isinstance(action, str | None) and action not in ACTIONS:  # it may be a misspelled right
        loggers.server.warning(
            "%s.action is %r, which is not one of the rights %s. Its commands need %r.",
            *(kind.__name__, action, ", ".join(ACTIONS), _default_action(kind)),
            extra={"folkmoot_event": "machine"},
        )
    for name, action in kind.folkmoot_actions.items():
        if action not in ACTIONS:
            raise UsageError(
                f"{kind.__name__}.{name} needs the right {action!r}: there are {', '.join(ACTIONS)}"
            )


def _check_retention(kind: type[Machine]) -> None:
    """Raise UsageError where a class lacks what its retention needs, or has a method that is never
    called.
    """
    if not isinstance(kind.retention, Retention):
        raise UsageError(
            f"{kind.__name__}.retention is {kind.retention!r}; "
            "it is Retention.STATE (the default) or Retention.ENTRIES"
        )
    where = f"{kind.__name__} (retention {kind.retention.name})"
    for method in _NEEDED[kind.retention]:
        if not _defines(kind, method):
            raise UsageError(f"{where} does not define {method}()")
    for method in _FOREIGN[kind.retention]:
        if _defines(kind, method):
            raise UsageError(f"{where} defines {method}(), which is never called with it")
    if _defines(kind, "remainder") != _defines(kind, "restore_remainder"):
        raise UsageError(f"{where} defines one of remainder() and restore_remainder(), not both")


def _defines(kind: type[Machine], method: str) -> bool:
    """Say whether a class has a method of its own. (Class methods are made anew at each look.)"""
    return any(method in vars(base) for base in kind.__mro__[: kind.__mro__.index(Machine)])
