"""Building blocks for the models: `Part`, and the rules and helpers that they share.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator, Sequence
from typing import Any

import attrs

from folkmoot.history.calls import NEVER, UNKNOWN, Call, shown
from folkmoot.history.search import Operation, Rule


@attrs.define
class Part:
    """A part of a resource that is checked by itself: a key, an item, or all of it."""

    label: str
    starts: Sequence[Hashable]
    describe: Callable[[Any], str] = shown
    """Formats a state for the report."""
    operations: list[Operation] = attrs.field(factory=list)

    def add(self, call: Call, rule: Rule, *args: Hashable, rank: int = 0) -> None:
        """Add the step `rule(state, *args)` during a call. It is optional if the outcome is
        unknown.
        """
        self.operations.append(Operation(call, rule, args, rank))


def fits(one: object, other: object) -> bool:
    """Return whether two values are equal, or either one is `UNKNOWN`."""
    return one is UNKNOWN or other is UNKNOWN or one == other


def field(output: Any, position: int) -> Any:
    """Return `output[position]`, or `UNKNOWN` if the whole output is unknown."""
    return UNKNOWN if output is UNKNOWN else output[position]


def becomes(state: object, new: Hashable) -> Iterator[Hashable]:
    """The rule for an operation that replaces the state with `new`, whatever it was before."""
    yield new


def equals(state: object, seen: Hashable) -> Iterator[Hashable]:
    """The rule for an operation that observes the whole state, which must match `seen`."""
    if fits(state, seen):
        yield seen


def perhaps(call: Call) -> Call:
    """Return a copy of a call with an unknown outcome: it may take effect later, or never."""
    return attrs.evolve(call, ended=NEVER, output=UNKNOWN)


def ttl_end(call: Call, ttl_ms: int | None) -> float:
    """Return the earliest time at which a TTL that `call` set can end, or `NEVER` without a TTL.

    Only half of the TTL counts, because the cluster measures it with a different clock.
    """
    return call.began + ttl_ms * 1_000_000 / 2 if ttl_ms else NEVER


def session_end(call: Call, ttl_ends: float = NEVER) -> Call:
    """Return a synthetic call that ends the session of `call`, and that may never take effect.

    The session may end at any time after it sent both `call` and its last successful command. If
    `call` got a grant whose required confirmation is not recorded, that grant can be lost while the
    session lives. The synthetic call may then take effect at any time after `call` began. A session
    that falls silent can also lose a grant and live on, but not before `ttl_ends`.
    """
    since = call.began if call.is_provisional else max(call.began, call.session.alive_at)
    return Call(
        call.client,
        "end of session",
        (call.session.id,),
        min(since, ttl_ends),
        session=call.session,
        place=call.place,
    )
