"""A machine that does on request whatever no machine may, wherever a machine is called.

Each of SLIPS is one wrong thing: what it raises, returns, retains, supersedes, publishes or
schedules, or makes of what it was given. They are for all tests that have random machines. Whoever
gives the context another method adds the ways to use it wrongly.
"""

from __future__ import annotations

import asyncio
import enum
from collections.abc import Callable, Sequence
from typing import Any, ClassVar

from folkmoot.core.errors import CommandError, ConditionFailed, UsageError
from folkmoot.core.state.machine import Context, Machine, RestoreContext, Retention, command, query

Slip = Callable[[Any, Any, int], Any]
"""(machine, context, a number of somebody else's: an index, a token, a session) -> answer. The
machine has `items`, key -> index, and `callers`, sessions.
"""


class Number(enum.IntEnum):
    """What looks like a number or a text, and is none."""

    TWO = 2


class Untold(Exception):
    """Has no text."""

    def __str__(self) -> str:
        raise SystemExit


class Unread(CommandError):
    """A refusal whose data cannot be read."""

    @property
    def data(self) -> Any:
        """Fail."""
        raise KeyError("data")

    @data.setter
    def data(self, value: Any) -> None: ...


class NoTruth:
    """Neither true nor false, as an array of numbers is."""

    def __bool__(self) -> bool:
        raise ValueError("ambiguous")


class Longer(list[Any]):
    """Has other elements than it says."""

    def __len__(self) -> int:
        return 0

    def __iter__(self) -> Any:
        return iter((1, 2, 3))


def _raise(error: BaseException) -> Slip:
    def slip(machine: Any, context: Context, other: int) -> None:
        raise error.with_traceback(None)

    return slip


def _tell(kind: Any, payload: Any = None, *, keep: bool = False) -> Slip:
    def slip(machine: Any, context: Context, other: int) -> None:
        context.publish(sorted({other, *machine.callers}), kind, payload, keep=keep)

    return slip


def _assign(name: str, value: Any) -> Slip:
    """Assign to the context, and go on with it."""

    def slip(machine: Any, context: Context, other: int) -> None:
        setattr(context, name, value)
        context.publish(sorted(machine.callers), "told", other)

    return slip


def _schedule(time: int) -> Slip:
    """Set a deadline far out of range. It goes again, as no item would bring it back."""

    def slip(machine: Any, context: Context, other: int) -> None:
        context.set_deadline("far", time)
        context.clear_deadline("far")

    return slip


RAISED: dict[str, Slip] = {
    "an error": _raise(KeyError("a bug")),
    "exit": _raise(SystemExit(0)),
    "cancelled": _raise(asyncio.CancelledError()),
    "generator exit": _raise(GeneratorExit()),
    "no Exception": _raise(BaseException("a bug")),
    "a group": _raise(BaseExceptionGroup("several", [SystemExit(0)])),
    "no text": _raise(Untold()),
}
OWNED: dict[str, Slip] = {
    "retain a half": lambda m, c, other: c.retain(2.5),
    "retain True": lambda m, c, other: c.retain(True),
    "retain a text": lambda m, c, other: c.retain("2"),
    "retain less than nothing": lambda m, c, other: c.retain(-1),
    "retain too many": lambda m, c, other: c.retain(1 << 40),
    "restate without retain": lambda m, c, other: c.restate("x"),
    "retain twice": lambda m, c, other: [c.retain() for _ in range(2)],
    "supersede another's": lambda m, c, other: c.supersede(other),
    "supersede a part of another's": lambda m, c, other: c.supersede(other, 1),
    "supersede all of another's": lambda m, c, other: c.supersede_all([other]),
    "supersede all parts of another's": lambda m, c, other: c.supersede_all([], [(other, 1)]),
    "supersede what is to come": lambda m, c, other: c.supersede(c.index + 1),
    "supersede what never was": lambda m, c, other: c.supersede(-1),
    "supersede True": lambda m, c, other: c.supersede(True),
    "supersede a fraction": lambda m, c, other: c.supersede(float(other)),
    "supersede no pairs": lambda m, c, other: c.supersede_all([], [other]),
    "supersede nothing of its own": lambda m, c, other: c.supersede(max(m.items.values()), 7),
    "supersede twice": lambda m, c, other: c.supersede_all([max(m.items.values())] * 2),
}
TOLD: dict[str, Slip] = {
    "a kind that is a number": _tell(Number.TWO),
    "a kind that is nothing": _tell(None),
    "a kind that cannot be encoded": _tell("\ud800"),
    "what is no data": _tell("x", {1}),
    "what cannot be encoded": _tell("x", "\ud800"),
    "what is too large to keep": _tell("x", b"." * (1 << 14), keep=True),
    "nobody": lambda m, c, other: c.publish(None, "x"),
    "a session that is True": lambda m, c, other: c.publish(True, "x"),
    "a session that is a list": lambda m, c, other: c.publish([[other]], "x"),
}
WORKED: dict[str, Slip] = {
    "work a fraction": lambda m, c, other: c.worked(0.5),
    "work what is no number": lambda m, c, other: c.worked(float("nan")),
    "work less than nothing": lambda m, c, other: c.worked(-1),
}
NOTED: dict[str, Slip] = {
    "note a number": lambda m, c, other: c.note(5, other),
    "note what cannot be encoded": lambda m, c, other: c.note("x", other, why="\ud800"),
    "note too much": lambda m, c, other: c.note("x" * 1000, other),
    "note a session that is True": lambda m, c, other: c.note("x", True),
    "note a large token": lambda m, c, other: c.note("x", other, 1 << 70),
    "note less than no time": lambda m, c, other: c.note("x", other, 0, -1),
}
SCHEDULED: dict[str, Slip] = {
    "a key that is a number": lambda m, c, other: c.set_deadline(5, 5),
    "a key that cannot be encoded": lambda m, c, other: c.set_deadline("\ud800", 1 << 40),
    "a time that is a fraction": lambda m, c, other: c.set_deadline("x", 1.5),
    "a time that is True": lambda m, c, other: c.set_deadline("x", True),
    "clear a key that is a list": lambda m, c, other: c.clear_deadline([]),
    "clear a key that is a number": lambda m, c, other: c.clear_deadline(Number.TWO),
}
ANSWERED: dict[str, Slip] = {
    "a set": lambda m, c, other: {1},
    "a large number": lambda m, c, other: 1 << 64,
    "neither true nor false": lambda m, c, other: NoTruth(),
}
FAULTS = {**RAISED, **OWNED, **{f"tell {name}": slip for name, slip in TOLD.items()}, **SCHEDULED}
FAULTS.update({**WORKED, **NOTED})
"""What breaks the resource, in whichever method it is done."""
HARMLESS: dict[str, Slip] = {
    "assign an index": _assign("index", 1 << 40),
    "assign a low index": _assign("index", 1),
    "assign a time": _assign("time", -1),
    "assign a session": _assign("session", 1),
    "tell fractions of a session": lambda m, c, other: c.publish(
        [float(n) for n in m.callers], "x"
    ),
    "tell strangers": lambda m, c, other: c.publish(["x", -1, 1 << 70], "x"),
    "schedule before the beginning": _schedule(-(1 << 80)),
    "schedule after the end": _schedule(1 << 80),
    "tell what has another length": _tell("x", Longer()),
    "answer what has another length": lambda m, c, other: Longer([[]]),
    "refuse": _raise(ConditionFailed("no")),
    "refuse with what cannot be read": _raise(Unread("no")),
}
"""What misleads nobody but itself. Those that refuse are faults in a method that is no command."""


SLIPS = {**FAULTS, **HARMLESS, **ANSWERED}


class NoContext:
    """Stands for the context that a machine has kept, before it has one: as little use.

    It fails in the same place: else a server that was restarted would find another fault.
    """

    index = time = session = 0

    def __getattr__(self, name: str) -> Any:
        def refuse(*_: Any, **__: Any) -> None:
            raise UsageError(name)

        return refuse


class Careless(Machine):
    """Things by key, each an item with a deadline; and slips that are to come.

    - `later` has the slip of the next call of each method, and its number.
    """

    type_name = "careless"
    retention = Retention.ENTRIES
    configuration: ClassVar = {"burst": int}

    def __init__(self, config: Any) -> None:
        super().__init__(config)
        self.burst: int = config.pop("burst", 0)  # it is given its own
        self.items: dict[str, int] = {}
        self.callers: set[int] = set()
        self.later: dict[str, tuple[str, int]] = {}
        self.context: Any = NoContext()

    @command
    def put(self, context: Context, key: str) -> int:
        """Make an item, in the place of another."""
        self.context = context
        self.callers.add(context.session)
        context.retain()
        if key in self.items:
            context.supersede(self.items[key])
        self.items[key] = context.index
        context.set_deadline(key, context.time + 300)
        return self.burst

    @command
    def slip(self, context: Context, how: str, other: int) -> Any:
        """Do something wrong."""
        return self._do(how, context, other)

    @command
    def slip_later(self, context: Context, method: str, how: str, other: int) -> None:
        """Do something wrong in another method, the next time that it is called."""
        self.later[method] = how, other

    @query
    def look(self, context: Any, how: str) -> Any:
        """Do something wrong with the context of the last command, which it has kept."""
        return self._do(how, self.context, 0)

    def on_deadline(self, context: Context, key: str) -> None:
        """Drop an item, and slip."""
        if key in self.items:
            context.supersede(self.items.pop(key))
        self._slip("on_deadline", context)

    def session_ended(self, context: Context, session: int) -> None:
        """Forget who called, and slip."""
        self.callers.discard(session)
        self._slip("session_ended", context)

    def cut_subscriptions(self, context: Context, session: int) -> Any:
        """Slip."""
        return self._slip("cut_subscriptions", context)

    def holds_grant(self, token: int) -> Any:
        """Slip."""
        return self._slip("holds_grant", self.context)

    def idle(self) -> Any:
        """Slip, or be idle while it owns something."""
        return self._slip("idle", self.context) or not self.later

    def _slip(self, method: str, context: Context) -> Any:
        how, other = self.later.pop(method, ("", 0))
        return self._do(how, context, other) if how else None

    def _do(self, how: str, context: Context, other: int) -> Any:
        if how in OWNED and other in self.items.values():
            raise KeyError(other)  # it is no other's: to supersede it would be right
        return SLIPS[how](self, context, other)

    def snapshot(self) -> Any:
        """Return all of it but who called."""
        return [self.burst, sorted(self.items.items()), self.remainder()]

    def remainder(self) -> Any:
        """Return what is to come, and who called."""
        return [sorted(self.callers), sorted([key, *value] for key, value in self.later.items())]

    def restore_remainder(self, data: Any) -> None:
        """Take it back."""
        callers, later = data
        self.callers = set(callers)
        self.later = {method: (how, other) for method, how, other in later}

    def restore_item(
        self, context: RestoreContext, name: str, args: list[Any], ordinals: Sequence[int]
    ) -> None:
        """Take an item back."""
        self.items[args[0]] = context.index
        context.set_deadline(args[0], context.time + 300)
