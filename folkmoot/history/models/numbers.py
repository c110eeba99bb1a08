"""Counters, generators of ids, latches and rate limiters.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Any, NamedTuple

from folkmoot.history.calls import DELETED, UNKNOWN, Resource
from folkmoot.history.models.part import Part, becomes, equals, field, fits


def _add(value: Any, amount: int, total: Any) -> Iterator[Any]:
    after = total if value is UNKNOWN else value + amount
    if fits(after, total):
        yield after


def _swap(value: Any, expected: int, new: int) -> Iterator[int]:
    if fits(value, expected):
        yield new


def _differs(value: Any, expected: int) -> Iterator[Any]:
    if value != expected:
        yield value


def counter(resource: Resource) -> Iterator[Part]:
    """The state is the value."""
    zeros = {min(max(0, one.get("low", 0)), one.get("high", math.inf)) for one in resource.configs}
    if len(zeros) != 1:
        return  # an idle counter is made anew by the next client, so it may jump between them
    (zero,) = zeros
    part = Part("", [zero if resource.is_new else UNKNOWN])
    for call in resource.calls:
        match call.name, call.error:
            case "add" | "set" | "compare_and_set", "out_of_bounds":
                part.add(call, equals, call.output)
            case "add", "":
                part.add(call, _add, call.args[0], field(call.output, 0))
            case "set", "":
                part.add(call, becomes, call.args[0])
            case "compare_and_set", "" if call.output is None:
                part.add(call, _differs, call.args[0])
            case "compare_and_set", "":
                part.add(call, _swap, *call.args)
            case "get", "":
                part.add(call, equals, call.output)
            case "wait_for", "" if end := call.end_of_wait:
                part.add(end, equals, end.output[0], rank=1)
            case name, "" if name == DELETED:
                part.add(call, becomes, zero)
    yield part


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
