"""Counters, generators of ids, latches and rate limiters.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

from folkmoot.history.calls import DELETED, UNKNOWN, Resource
from folkmoot.history.models.part import Part, becomes, equals, field, fits


class Bounds(NamedTuple):
    """The least and the greatest value of a counter."""

    low: int = -(1 << 63)
    high: int = (1 << 63) - 1

    def allow(self, value: Any) -> bool:
        """Tell whether a value, which may be unknown, can lie within them."""
        return value is UNKNOWN or bool(self.low <= value <= self.high)


def _add(value: Any, amount: int, total: Any, bounds: Bounds) -> Iterator[Any]:
    after = total if value is UNKNOWN else value + amount
    if fits(after, total) and bounds.allow(after):
        yield after


def _swap(value: Any, expected: Any, new: int, bounds: Bounds) -> Iterator[int]:
    if fits(value, expected) and bounds.allow(new):
        yield new


def _answer(value: Any, seen: int, is_justified: bool) -> Iterator[int]:
    """A refusal, or the end of a wait, has shown the value."""
    if fits(value, seen) and is_justified:
        yield seen


def _differs(value: Any, expected: int) -> Iterator[Any]:
    if value != expected:
        yield value


def _bounds(config: dict[str, Any]) -> Bounds:
    return Bounds(**{name: config[name] for name in Bounds._fields if name in config})


def counter(resource: Resource, *, begins_at_zero: bool = True) -> Iterator[Part]:
    """The state is the value. A change is refused if, and only if, it would leave the bounds."""
    given = {_bounds(config) for config in resource.configs}
    zeros = {min(max(0, low), high) for low, high in given}
    if len(zeros) != 1:
        return  # an idle counter is made anew by the next client, so it may jump between them
    zero = zeros.pop() if begins_at_zero else UNKNOWN
    # Any of the clients may have made it. An older counter may have bounds that none of them names.
    lows, highs = zip(*given, strict=True)
    widest = Bounds(min(lows), max(highs)) if resource.is_new else Bounds()
    label = "" if widest == Bounds() else f"bounds {widest.low} to {widest.high}"
    part = Part(label, [zero if resource.is_new else UNKNOWN])
    for call in resource.calls:
        match call.name, call.error:
            case "add" | "set" | "compare_and_set", "out_of_bounds":
                wanted = call.args[-1] + (call.output if call.name == "add" else 0)
                is_allowed = resource.is_new and all(one.allow(wanted) for one in given)
                part.add(call, _answer, call.output, not is_allowed)
            case "add", "":
                part.add(call, _add, call.args[0], field(call.output, 0), widest)
            case "set", "":
                part.add(call, _swap, UNKNOWN, call.args[0], widest)
            case "compare_and_set", "" if call.output is None:
                part.add(call, _differs, call.args[0])
            case "compare_and_set", "":
                part.add(call, _swap, *call.args, widest)
            case "get", "":
                part.add(call, equals, call.output)
            case "wait_for", "" if end := call.end_of_wait:
                (_, low, high), seen = call.args, end.output[0]
                is_reached = (low is None or low <= seen) and (high is None or seen <= high)
                part.add(end, _answer, seen, is_reached, rank=1)
            case name, "" if name == DELETED:
                part.add(call, becomes, zero)
    yield part


def id_generator(resource: Resource) -> Iterator[Part]:
    """A counter that may begin anywhere, as it does in a restored cluster."""
    return counter(resource, begins_at_zero=False)


class Latch(NamedTuple):
    """How far a latch has to count, if that was said, and how far it has come."""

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
    """Each key counts once, and no wait ends before the count is down."""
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


def _reserve(reserved_until: int, cost_us: int, until: int) -> Iterator[int]:
    if until >= reserved_until + cost_us:
        yield until


def rate_limiter(resource: Resource) -> Iterator[Part]:
    """Each permit reserves a stretch of the log's time, and no two of those overlap."""
    rate, per_us = max(resource.settings("rate", 1)), 1000 * min(resource.settings("per_ms", 1000))
    part = Part("", [0], "reserved until {} microseconds".format)
    for call in resource.effective("acquire"):
        if type(call.output) is tuple:
            cost_us = call.args[0] * per_us // rate if resource.is_new else 0
            part.add(call, _reserve, cost_us, call.output[1])
    for call in resource.effective("refund", DELETED):
        part.add(call, becomes, 0)
    yield part
