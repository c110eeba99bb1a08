"""Models of counters, ID generators and latches.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

from folkmoot.history.calls import DELETED, UNKNOWN, Resource, shown
from folkmoot.history.models.part import Part, becomes, field, fits
from folkmoot.history.search import Rule


class Bounds(NamedTuple):
    """The least and the greatest value of a counter."""

    low: int = -(1 << 63)
    high: int = (1 << 63) - 1

    def allow(self, value: Any) -> bool:
        """Return whether a value is within the bounds, or is unknown."""
        return value is UNKNOWN or bool(self.low <= value <= self.high)


class Counter(NamedTuple):
    """A value, and what is known of its bounds: they lie between `narrowest` and `widest`."""

    value: Any
    narrowest: Bounds
    widest: Bounds
    held: Bounds | None = None
    """The range of values seen so far. Tracked only for a counter that predates the recording."""

    def __str__(self) -> str:
        return shown(self.value)


def _add(state: Counter, amount: int, total: Any) -> Iterator[Counter]:
    after = total if state.value is UNKNOWN else state.value + amount
    if fits(after, total) and (state.widest.allow(after) or _approaches(state, after)):
        yield state._replace(value=after)


def _approaches(state: Counter, after: int) -> bool:
    """Return whether a value that new bounds have excluded moves towards them."""
    low, high = state.widest
    return state.value is UNKNOWN or high < after <= state.value or state.value <= after < low


def _swap(state: Counter, expected: Any, new: int) -> Iterator[Counter]:
    if fits(state.value, expected) and state.widest.allow(new):
        yield state._replace(value=new)


def _answer(state: Counter, seen: int, is_justified: bool = True) -> Iterator[Counter]:
    """Check the counter value `seen`, which a read, a refusal or a finished wait reported.

    `is_justified` is whether that value explains the refusal or the end of the wait.
    """
    if fits(state.value, seen) and is_justified:
        yield state._replace(value=seen)


def _refuse(state: Counter, seen: int, wanted: int) -> Iterator[Counter]:
    return _answer(state, seen, not state.narrowest.allow(wanted))


def _differs(state: Counter, expected: int) -> Iterator[Counter]:
    if state.value != expected:
        yield state


def _configure(state: Counter, *changes: tuple[str, int]) -> Iterator[Counter]:
    widest = state.widest._replace(**dict(changes))
    yield Counter(state.value, state.narrowest._replace(**dict(changes)), widest)


def _reset(state: Counter, narrowest: Bounds, widest: Bounds) -> Iterator[Counter]:
    yield state._replace(narrowest=narrowest, widest=widest)


def _allowing_removal(state: Counter, new: Counter, rule: Rule, *args: Any) -> Iterator[Counter]:
    """Apply `rule` to a counter that predates the recording, and may have been recreated as `new`.

    An idle counter is removed when it has the value nearest to 0 within its bounds. The bounds are
    unknown here, so removal is allowed at the value nearest to 0 within the range seen so far.
    """
    for after in rule(state, *args):
        if after.held is None or after.value is UNKNOWN:
            yield after
        else:
            low, high = after.held
            yield after._replace(held=Bounds(min(low, after.value), max(high, after.value)))
    if state.held and state.value == min(max(0, state.held.low), state.held.high):
        yield from rule(new, *args)


def _changed_bounds(changes: dict[str, Any]) -> dict[str, int]:
    return {
        name: changes[name] if type(changes[name]) is int else default
        for name, default in Bounds()._asdict().items()
        if name in changes
    }


def _bounds(config: dict[str, Any]) -> Bounds:
    return Bounds(**{name: config[name] for name in Bounds._fields if name in config})


def counter(resource: Resource, *, begins_at_zero: bool = True) -> Iterator[Part]:
    """Model a counter: a change fails as out of bounds exactly if it would exceed the bounds."""
    given = {_bounds(config) for config in resource.configs}
    zeros = {min(max(0, low), high) for low, high in given}
    if len(zeros) != 1:
        # The clients' bounds imply different initial values. Any client can recreate an idle
        # counter, so the value may jump between them and cannot be checked.
        return
    zero = zeros.pop() if begins_at_zero else UNKNOWN
    # Any client may have created the counter with its own bounds. A counter that predates the
    # recording may have bounds that no recorded client uses.
    lows, highs = zip(*given, strict=True)
    widest = Bounds(min(lows), max(highs)) if resource.is_new else Bounds()
    narrowest = Bounds(max(lows), min(highs)) if resource.is_new else Bounds(*Bounds()[::-1])
    is_fixed = widest != Bounds() and not resource.effective("folkmoot_configure")
    label = "" if not is_fixed else f"bounds {widest.low} to {widest.high}"
    new = Counter(zero, narrowest, widest)
    old = Counter(UNKNOWN, narrowest, widest, Bounds(*Bounds()[::-1]) if begins_at_zero else None)
    part = Part(label, [new if resource.is_new else old], str)
    for call in resource.effective("folkmoot_reset_settings"):
        part.add(call, _reset, narrowest, widest)
    _add_counter_calls(part, resource, new)
    if not resource.is_new:
        for one in part.operations:
            one.rule, one.args = _allowing_removal, (new, one.rule, *one.args)
    yield part


def _add_counter_calls(part: Part, resource: Resource, new: Counter) -> None:
    for call in resource.calls:
        match call.name, call.error:
            case "add" | "set" | "compare_and_set", "out_of_bounds":
                wanted = call.args[-1] + (call.output if call.name == "add" else 0)
                part.add(call, _refuse, call.output, wanted)
            case "folkmoot_configure", "out_of_bounds":
                bounds = Bounds(**_changed_bounds(call.args[0]))
                part.add(call, _answer, call.output, not bounds.allow(call.output))
            case "folkmoot_configure", "":
                part.add(call, _configure, *_changed_bounds(call.args[0]).items())
            case "add", "":
                part.add(call, _add, call.args[0], field(call.output, 0))
            case "set", "":
                part.add(call, _swap, UNKNOWN, call.args[0])
            case "compare_and_set", "" if call.output is None:
                part.add(call, _differs, call.args[0])
            case "compare_and_set", "":
                part.add(call, _swap, *call.args)
            case "get", "":
                part.add(call, _answer, call.output)
            case "wait_for", "" if end := call.end_of_wait:
                (_, low, high), seen = call.args, end.output[0]
                is_reached = (low is None or low <= seen) and (high is None or seen <= high)
                part.add(end, _answer, seen, is_reached, rank=1)
            case name, "" if name == DELETED:
                part.add(call, becomes, new)


def id_generator(resource: Resource) -> Iterator[Part]:
    """Model an ID generator as a counter with an unknown start, as in a restored cluster."""
    return counter(resource, begins_at_zero=False)


class Latch(NamedTuple):
    """A latch's state: the target count (None until set), the count so far, and the keys
    counted.
    """

    total: int | None = None
    done: int = 0
    keys: frozenset[str] = frozenset()


def _count(latch: Latch, amount: int, key: str, total: int | None, rest: Any) -> Iterator[Latch]:
    if latch is UNKNOWN:
        yield latch
    elif total is None or latch.total in (None, total):
        if total is not None:
            latch = latch._replace(total=total)
        if amount and key not in latch.keys:
            latch = Latch(latch.total, latch.done + amount, latch.keys | ({key} - {""}))
        if fits(rest, None if latch.total is None else max(0, latch.total - latch.done)):
            yield latch


def latch(resource: Resource) -> Iterator[Part]:
    """Model a latch: each key counts once, and no wait ends before the count reaches zero."""
    if not resource.is_new and not resource.effective("reset", DELETED):
        return
    part = Part("", [Latch() if resource.is_new else UNKNOWN])
    for call in resource.effective("count_down"):
        part.add(call, _count, call.arg(0, 1), call.arg(1, ""), call.arg(2), call.output)
    for call in resource.effective("reset", DELETED):
        part.add(call, becomes, Latch(call.arg(0)))
    for call in resource.effective("describe"):
        part.add(call, _count, 0, "", None, call.output["count"])
    for call in resource.effective("wait"):
        part.add(call, _count, 0, "", call.arg(1), UNKNOWN)
        if end := call.end_of_wait:
            part.add(end, _count, 0, "", None, 0, rank=1)
    yield part
