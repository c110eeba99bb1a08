"""What models are made of.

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
    """Puts a state into words."""
    operations: list[Operation] = attrs.field(factory=list)

    def add(self, call: Call, rule: Rule, *args: Hashable, rank: int = 0) -> None:
        """Say that `rule(state, *args)` happened during a call, or may have if it has no answer."""
        self.operations.append(Operation(call, rule, args, rank))


def fits(one: object, other: object) -> bool:
    """Tell whether two values can be the same."""
    return one is UNKNOWN or other is UNKNOWN or one == other


def field(output: Any, position: int) -> Any:
    """Return a part of an answer that may be unknown."""
    return UNKNOWN if output is UNKNOWN else output[position]


def becomes(state: object, new: Hashable) -> Iterator[Hashable]:
    """The rule of what replaces any state."""
    yield new


def equals(state: object, seen: Hashable) -> Iterator[Hashable]:
    """The rule of what shows the whole state."""
    if fits(state, seen):
        yield seen


def perhaps(call: Call) -> Call:
    """Return a call of which nobody knows whether, or when, it has had some effect."""
    return attrs.evolve(call, ended=NEVER, output=UNKNOWN)


def session_end(call: Call) -> Call:
    """Return the end of a call's session, which may have come after its last sign of life."""
    since = call.began if call.is_provisional else max(call.began, call.session.alive_at)
    return Call(
        call.client,
        "end of session",
        (call.session.id,),
        since,
        session=call.session,
        place=call.place,
    )
