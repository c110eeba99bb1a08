"""A state machine that breaks the machine contract on request, in commands and callbacks.

A "slip" is one misuse: a bad exception, result or context call. The tests with random machines
share `SLIPS`. When you add a method to `Context`, add slips that misuse it.
"""

from __future__ import annotations

import asyncio
import enum
from collections.abc import Callable, Sequence
from typing import Any, ClassVar

from folkmoot.core.errors import CommandError, ConditionFailed, UsageError
from folkmoot.core.state.machine import Context, Machine, RestoreContext, Retention, command, query

Slip = Callable[[Any, Any, int], Any]
"""A deliberate misuse of the state machine API. It takes the machine, its context, and a number
that the machine does not own, such as a log index or session ID. The machine must have `items` (key
-> log index) and `callers` (session IDs).
"""


class Number(enum.IntEnum):
    """A value that behaves like an int, but does not have exactly that type."""

    TWO = 2


class Untold(Exception):
    """An exception that cannot be converted to a string."""

    def __str__(self) -> str:
        raise SystemExit


class Unread(CommandError):
    """A command error whose `data` attribute raises when it is read."""

    @property
    def data(self) -> Any:
        raise KeyError("data")

    @data.setter
    def data(self, value: Any) -> None: ...


class NoTruth:
    """Raises when it is tested for truth, as a NumPy array does."""

    def __bool__(self) -> bool:
        raise ValueError("ambiguous")


class Longer(list[Any]):
    """A list whose length and iterator disagree with its contents."""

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
    """Return a function that overwrites an attribute of the context, and then uses the context."""

    def slip(machine: Any, context: Context, other: int) -> None:
        setattr(context, name, value)
        context.publish(sorted(machine.callers), "told", other)

    return slip


def _schedule(time: int) -> Slip:
    """Return a function that sets a deadline at an extreme time.

    It clears the deadline again, because the machine would not recreate it after a restore.
    """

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
"""Misuses of the state machine API that break the resource, in whichever method they occur."""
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
"""Misuses of the state machine API that do not break the resource. The exception is the two
"refuse" entries, which do break it if they occur outside a command.
"""


SLIPS = {**FAULTS, **HARMLESS, **ANSWERED}


class NoContext:
    """A placeholder for the expired context that `Careless` keeps from its last `put`.

    A restored machine has no such context. The placeholder must fail at the same point as an
    expired context, or a restarted server would report a different fault from the others.
    """

    index = time = session = 0

    def __getattr__(self, name: str) -> Any:
        def refuse(*_: Any, **__: Any) -> None:
            raise UsageError(name)

        return refuse


class Careless(Machine):
    """Stores expiring keys, and misuses the state machine API on request.

    Each misuse is a "slip" from `SLIPS`, and occurs at once or in a later callback.

    - `later` maps a method's name to the slip for its next call, and that slip's argument.
    """

    type_name = "careless"
    retention = Retention.ENTRIES
    configuration: ClassVar = {"burst": int}

    def __init__(self, config: Any) -> None:
        super().__init__(config)
        self.burst: int = config.pop("burst", 0)  # safe, as each machine gets its own copy
        self.items: dict[str, int] = {}
        self.callers: set[int] = set()
        self.later: dict[str, tuple[str, int]] = {}
        self.context: Any = NoContext()

    @command
    def put(self, context: Context, key: str) -> int:
        """Store a key for 300 ms. Retain this log entry for it, in place of its previous one."""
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
        return self._do(how, context, other)

    @command
    def slip_later(self, context: Context, method: str, how: str, other: int) -> None:
        """Make the next call of `method` perform the misuse `SLIPS[how]`."""
        self.later[method] = how, other

    @query
    def look(self, context: Any, how: str) -> Any:
        """Perform the misuse `SLIPS[how]` with the expired context of the last `put`."""
        return self._do(how, self.context, 0)

    def on_deadline(self, context: Context, key: str) -> None:
        if key in self.items:
            context.supersede(self.items.pop(key))
        self._slip("on_deadline", context)

    def session_ended(self, context: Context, session: int) -> None:
        self.callers.discard(session)
        self._slip("session_ended", context)

    def cut_subscriptions(self, context: Context, session: int) -> Any:
        return self._slip("cut_subscriptions", context)

    def holds_grant(self, token: int) -> Any:
        return self._slip("holds_grant", self.context)

    def idle(self) -> Any:
        """Perform any misuse that is scheduled for `idle`.

        Once no misuse is scheduled for any method, claim to be idle even if keys are stored.
        """
        return self._slip("idle", self.context) or not self.later

    def _slip(self, method: str, context: Context) -> Any:
        how, other = self.later.pop(method, ("", 0))
        return self._do(how, context, other) if how else None

    def _do(self, how: str, context: Context, other: int) -> Any:
        if how in OWNED and other in self.items.values():
            # `other` happens to be one of this machine's entries, which it may supersede. The
            # caller expects a fault, so raise one directly.
            raise KeyError(other)
        return SLIPS[how](self, context, other)

    def snapshot(self) -> Any:
        return [self.burst, sorted(self.items.items()), self.remainder()]

    def remainder(self) -> Any:
        return [sorted(self.callers), sorted([key, *value] for key, value in self.later.items())]

    def restore_remainder(self, data: Any) -> None:
        callers, later = data
        self.callers = set(callers)
        self.later = {method: (how, other) for method, how, other in later}

    def restore_item(
        self, context: RestoreContext, name: str, args: list[Any], ordinals: Sequence[int]
    ) -> None:
        self.items[args[0]] = context.index
        context.set_deadline(args[0], context.time + 300)
