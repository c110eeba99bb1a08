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

import attrs

from folkmoot.core import loggers
from folkmoot.core.config import LimitsConfig
from folkmoot.core.errors import ConfigError, UsageError
from folkmoot.core.levels import PROGRAM, PROGRAM_LEVEL, REPLACED, SETTING, Levels
from folkmoot.core.state.hooks import ASSIGNABLE, Unshadowed, check_hooks, shadowed_hooks
from folkmoot.core.state.policy import ACTIONS, ANYBODY, Action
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
        """The name that the session's client gave itself; empty for a session that is gone."""
        ...

    def lives(self, session: int, request: int = 0) -> bool:
        """Whether a session has not ended. Of one that has, `session_ended` may be called only in a
        later batch: give it nothing meanwhile.

        With a `request` that waits: whether that is still to be fulfilled. If it is one of several
        of which the client wants one (`Cluster.wait_any`), another may have been.
        """
        ...


class Context(QueryContext, Protocol):
    """The context of a command, a deadline, or the end of a session.

    `index`    the entry's index: strictly increasing over the life of the cluster; use it as
               version, revision, token
    `time`     log time in milliseconds: the only clock; never falls, stands still while there
               is no leader
    `session`  the session that issued the command (0 for a deadline, and for the end of one)
    """

    @property
    def version(self) -> int:
        """The `type_version` of this machine that all members know, as of this entry.

        What an entry does may change with it, and only with it: `if context.version >= 2: ...`.
        Until all members have the new version, and for entries that came before, it is the old one.
        """
        ...

    @property
    def epoch(self) -> int:
        """How often the cluster was made anew, from a backup or by a recovery. Where it has risen,
        commands may have been lost whose answers are known outside; `index` is beyond them all.
        """
        ...

    def accept(self) -> None:
        """Say that this command is not refused, and begins to change something.

        Called once, behind the last CommandError that it may raise, and before anything changes.
        So a command can be tried without being done, as in a transaction of several: one that only
        reads, or whose condition does not hold, does not call it, and refuses the transaction.
        """
        ...

    def worked(self, count: int) -> None:
        """Say how many things this call has gone through, where they may be thousands: so what else
        there is to do can wait for the next batch.
        """
        ...

    def note(
        self, what: str, session: int, token: int = 0, waited_ms: int = 0, why: str = ""
    ) -> None:
        """Take down for `folkmoot explain` what has just happened to a session here (0: to nobody),
        in a word or two: "granted", "lost". It is no part of the state.
        """
        ...

    def is_overdue(self, session: int) -> bool:
        """Whether a session's client may have died, or given it up: it has been silent for half of
        its timeout, or it has lived through an election less than a timeout ago.
        """
        ...

    def fulfilled(self, session: int, request: int) -> None:
        """Say that a request is fulfilled that `lives` was asked about: others may not be then."""
        ...

    def publish(
        self,
        sessions: int | Iterable[int],
        kind: str,
        payload: object = None,
        *,
        keep: bool = False,
    ) -> None:
        """Publish one event to one or several sessions, in the order given.

        Sessions that are gone are passed over. All of it is encoded once. Where a session does not
        read, its events may be replaced by one "resync" (and `cut_subscriptions` is called, once
        the entry is done); `keep=True`, for grants, is never dropped: a session that cannot even
        take those ends. The kinds "resync", "deleted" and "broken" need feature level 2. Prefer
        other names: a listener receives the server's own events under these too.

        After 200,000 events in one batch the rest is left out, unless it is kept: all sessions that
        have the resource open get "resync" instead.
        """
        ...

    def set_deadline(self, key: str, time: int) -> None:
        """Call `on_deadline(context, key)` once log time has reached `time` (ms).

        A key has one deadline; the last one that was set holds. It is called before an entry, never
        within one. Where thousands are due at once, some are called a few entries later, in order.
        """
        ...

    def clear_deadline(self, key: str) -> None:
        """Forget the key's deadline; nothing happens where it has none."""
        ...

    def clear_deadlines(self) -> None:
        """Forget all deadlines of this machine, at a small part of the price of one by one."""
        ...

    def retain(self, count: int = 1) -> None:
        """Say that this command's entry owns items: the ordinals 0 to `count` - 1. Once at most.

        Only in a command, and only of a machine whose retention is ENTRIES.
        """
        ...

    def restate(self, name: str, *args: object) -> None:
        """Have this entry kept as another operation, once it has retained something.

        For what depends on more than the entry: one that adds 1 to what was there is kept as one
        that sets the sum. `restore_item` and `trim` get this name and these arguments.

        They must not be much larger than the command's own: the memory and the disk that a
        compaction needs are reckoned from the size of the log.
        """
        ...

    def supersede(self, index: int, ordinal: int = 0) -> None:
        """Say that the item `ordinal` of the entry `index` is gone. Once per item.

        Allowed wherever a machine is called with a context that is not a query's. An item that the
        resource does not own breaks it.
        """
        ...

    def supersede_all(self, indexes: Iterable[int], parts: Iterable[tuple[int, int]] = ()) -> None:
        """`supersede` the item 0 of each of these entries, and the `parts`: [(index, ordinal), ...]
        with other ordinals.
        """
        ...


class RestoreContext(Protocol):
    """The context of `restore_item`: the entry that owned the item, and deadlines to set.

    `index`, `time` and `session` are those of the entry, as they were when it was applied.
    """

    index: int
    time: int
    session: int

    def set_deadline(self, key: str, time: int) -> None:
        """Set the deadline that goes with the item."""
        ...


def command(function: F) -> F:
    """Mark a method as a command: it goes through the log and may change the state."""
    function.folkmoot_operation = "command"  # type: ignore[attr-defined]
    return function


def frees(function: F) -> F:
    """Mark a command that makes the state smaller, or gives something back.

    It is taken while others are refused with StorageFull, so it must not be able to grow the state:
    what it takes is for nothing, if it is called again and again.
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
    """Mark an operation with the right that a client needs for it (core/state/policy.py).

    Without this a query needs "read", and a command the `action` of its class.
    """

    def mark(function: F) -> F:
        function.folkmoot_action = action  # type: ignore[attr-defined]
        return function

    return mark


def needs_level(level: Callable[..., int]) -> Callable[[F], F]:
    """Mark a command that is refused until the feature level `level(*args)` is in force."""

    def mark(function: F) -> F:
        function.folkmoot_level = level  # type: ignore[attr-defined]
        return function

    return mark


def operates(function: F) -> F:
    """Mark a command that takes something from others, as an operator does: it needs "admin"."""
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
    """Mark a method as a query: it only reads."""
    function.folkmoot_operation = "query"  # type: ignore[attr-defined]
    return function


class Retention(enum.Enum):
    """The way in which a machine's state survives the compaction of the log."""

    STATE = "state"
    """The state is small and not owed to single entries (a counter, a lock): `snapshot` and
    `restore` carry all of it, whenever it changed. The default.
    """
    ENTRIES = "entries"
    """The state is a set of items, each owed to an entry (a map): the machine says which items an
    entry owns and which it supersedes, and takes them back one by one with `restore_item`.
    """


class Machine:
    """Base of every replicated state machine. One object is one resource on one server.

    - Equal entries give equal state, answers and events on every server: nothing else may flow in.
    - A machine that was restored goes on exactly as the old one would.
    - A `CommandError` is raised before anything has changed.

    A machine with `retention = Retention.ENTRIES` says, in the command that makes an item,
    `context.retain()`, and, wherever an item goes, `context.supersede(index)`. What an item needs
    must follow from its own entry (name, arguments, index, log time, session) and from the fact
    that it took effect.
    """

    type_name: ClassVar[str] = ""
    type_version: ClassVar[int] = 1
    retention: ClassVar[Retention] = Retention.STATE
    is_proven: ClassVar[bool] = False
    """ENTRIES only: whether its tests have shown, over random histories, that it supersedes nothing
    but what it owns. Servers look up each item that any other machine supersedes. A class that is
    derived from this one has to say it again.
    """
    can_be_tried: ClassVar[bool] = False
    """Whether each of its commands calls `context.accept()` before it changes anything, so that
    several can be done in one entry, or none. A class that is derived from this one has to say it
    again.
    """
    configuration: ClassVar[Mapping[str, Any]] = {}
    """The names that a configuration may have, each with the type of its value, as operations have
    it: `{"burst": int}`, `{"burst": Annotated[int, Between(1, 100)]}`.
    """
    action: ClassVar[Action] = "write"
    """The right that its commands need, but for those that are marked by `needs`."""
    folkmoot_actions: ClassVar[Mapping[str, str]] = {}
    """The right that each operation needs, by name. Named so that no user's name collides."""
    commands: Mapping[str, Operation] = {}
    """By name, like `queries`. A resource's machine has both as its cluster's limits make them."""
    queries: Mapping[str, Operation] = {}
    settings: ClassVar[Mapping[str, Rule]] = {}
    """What `configuration` says, read once."""
    folkmoot_settings: ClassVar[Mapping[str, Rule]] = settings
    """The same, even if a subclass uses the name `settings` for something else."""
    folkmoot_shadowed: ClassVar[Mapping[str, Any]] = {}
    """The defaults of the hooks whose names the class uses for something else."""
    folkmoot_shapes: ClassVar[Mapping[str, Sequence[Any]]] = {}
    """How its commands and settings are called: each member that connects is told."""
    has_record: ClassVar[bool] = True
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
        """Make the empty state. `config` is plain data, fixed when the resource is created.

        Raises ConfigError unless it is as `configuration` says. A class that calls this first has
        only to check what values mean together.
        """
        for name, value in config.items():
            rule = self.folkmoot_settings.get(name)
            if rule is None:
                known = ", ".join(self.folkmoot_settings) or "none"
                raise ConfigError(f"a {self.type_name} has no setting {name!r}; it has {known}")
            wrong = rule.fault(value)
            if wrong is not None:
                raise ConfigError(f"{name} of a {self.type_name} {wrong}")

    @property
    def stored_bytes(self) -> int:
        """About how much it stores, for quotas. It follows from the state, and costs nothing."""
        return 0

    @property
    def snapshot_bytes(self) -> int | None:
        """About how large `snapshot` is, so that servers read only small ones to compare them.

        It follows from the state, and costs nothing. None: it may be of any size, and is not read.
        """
        return self.stored_bytes if self.retention is Retention.STATE else None

    def watches_of(self, session: int) -> int:
        """Return how many filters a session has subscribed with, for quotas."""
        return 0

    def owned_by(self, session: int) -> dict[str, int]:
        """Count what goes with a session, for operators: {"seats": 2}. Changes nothing."""
        return {}

    def events_of(self, name: str, args: list[Any]) -> int:
        """Return about how many events a command may be for watchers: a transaction has a bound."""
        return 0

    def count_claims(self) -> int:
        """Return how many wait or hold here: a transaction may end them all, so they count too."""
        return 0

    def draft(self, empty: Self, commands: Sequence[tuple[str, list[Any]]]) -> bool:
        """Copy into an empty machine as much of the state as these commands, (name, arguments)
        each, depend on. False: it cannot be done, and a transaction may have one of them only.

        They are done on that copy first, to see whether any is refused after those before it. So it
        must refuse whatever this machine would, and share nothing with it that they change.
        """
        return False

    def session_ended(self, context: Context, session: int) -> None:
        """A session has ended, or has left this resource: drop all that it owned, and grant to the
        next, in this entry. Where the session had thousands of resources open, or ended before its
        timeout was over, this is called in a later batch.
        """

    def session_offered(self, context: Context, session: int) -> None:
        """A session has offered what it holds: `hand_over` is to come, or else its end."""

    def hand_over(self, context: Context, session: int, heir: int, until: int) -> None:
        """Give to another session what one holds here, which ends behind this: under new tokens,
        and until that log time, if nobody asks for it there. What is not given away ends with it.
        """

    def on_deadline(self, context: Context, key: str) -> None:
        """A deadline set under `key` is due."""

    def cut_subscriptions(self, context: Context, session: int) -> bool:
        """Drop what the session subscribed to, as it does not read; say whether there was any."""
        return False

    def keeps_open(self, context: Context, session: int) -> bool:
        """Say whether there is something here that goes with the session: then the resource stays
        open for it, also when its client uses it no more.
        """
        return False

    def holds_grant(self, token: int) -> bool:
        """Whether the grant with this token is held; else writes fenced with it are refused."""
        return False

    def has_claim(self, session: int, request: int) -> bool:
        """Whether a session's request waits here, or holds something. So deadlocks are found."""
        return False

    def is_before(self, session: int, request: int, waiting: Sequence[tuple[int, int]]) -> bool:
        """Whether such a claim holds something, or waits before one of these that wait."""
        return False

    def held_up(
        self, waiting: Sequence[tuple[int, int]], others: Sequence[tuple[int, int]]
    ) -> Collection[tuple[int, int]]:
        """Return which of the requests that wait here will not be granted while these others stay,
        whether they hold something or wait themselves, and all the rest go sooner or later. Each is
        a session and its request.
        """
        return ()

    @property
    def stays_until(self) -> int:
        """The index up to which it is not removed, though it is idle: fencing tokens may run ahead
        of the log, and those of a new machine begin with its index. Also for settings that a new
        one might lack. Nor is it deleted before, if that index is near.
        """
        return 0

    def idle(self) -> bool:
        """Whether an empty new machine would do as well: it is removed once no session has it open.

        A machine that is idle owns no items.
        """
        return False

    def snapshot(self) -> Any:
        """The whole state as plain data, in an order that depends on nothing but the state.

        For `restore` (STATE), and to compare servers with one another (both retentions): it names
        the owner of each item, too.
        """
        raise NotImplementedError(f"{type(self).__name__}.snapshot")

    def restore(self, data: Any) -> None:
        """STATE only. Take the state that `snapshot` gave. Called once, on a new machine.

        Publishes nothing. The deadlines are restored by who calls this.
        """
        raise NotImplementedError(f"{type(self).__name__}.restore")

    def remainder(self) -> Any:
        """ENTRIES only: what of the state is not owed to entries, as plain data. It is small."""
        return None

    def restore_remainder(self, data: Any) -> None:
        """ENTRIES only. Take what `remainder` gave: once, on a new machine, before the items."""
        raise NotImplementedError(f"{type(self).__name__}.restore_remainder")

    def restore_item(
        self, context: RestoreContext, name: str, args: list[Any], ordinals: Sequence[int]
    ) -> None:
        """ENTRIES only. Take back what the entry `name(*args)` still owns: items `ordinals`.

        Called in order of index, on a machine without any other items. The entry took effect, so no
        condition is looked at; it publishes and answers nothing. What the entry owned besides is
        superseded, and `args` may be what `trim` made of them.
        """
        raise NotImplementedError(f"{type(self).__name__}.restore_item")

    @classmethod
    def trim(cls, name: str, args: list[Any], ordinals: Sequence[int]) -> tuple[str, list[Any]]:
        """ENTRIES only: leave out of an entry what its items `ordinals` do not need.

        Pure, and called from another thread. The result is only ever given to `restore_item`, and
        to `trim` again when still fewer of its items live; ordinals keep their numbers.
        """
        return name, args


@attrs.frozen
class Registry:
    """The machines by type name. Built-ins and users' own take the same road."""

    machines: Mapping[str, type[Machine]]
    replaced: tuple[str, ...] = ()
    """The built-in type names that custom machines have taken."""

    @property
    def levels(self) -> Levels:
        """What a program with these machines knows (core/levels.py)."""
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
    return next(one for base in kind.__mro__ if (one := vars(base).get("action", "")) in ACTIONS)


def _may_replace(kind: type[Machine], other: type[Machine]) -> bool:
    """Return whether `kind` may have had its type name before the built-in `other` existed."""
    return (
        other.__module__.startswith("folkmoot.primitives.")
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
