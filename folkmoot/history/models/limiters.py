"""Models of rate limiters and quotas.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from collections.abc import Iterator
from fractions import Fraction
from typing import Any, NamedTuple

import attrs

from folkmoot.history.calls import DELETED, Call, Resource
from folkmoot.history.models.part import Part, becomes, field

SLACK_MS = 51
"""The time by which a late timer lets waiters catch up, and a millisecond for rounding."""


class Limiter(NamedTuple):
    """The end of the last reservation, and the fastest rate that may be in effect."""

    until: int
    rate: int
    per_ms: int

    def __str__(self) -> str:
        return f"reserved until {self.until} microseconds"


def _reserve(state: Limiter, count: int, until: int) -> Iterator[Limiter]:
    if until >= state.until + count * 1000 * state.per_ms // state.rate:
        yield state._replace(until=until)


def _reschedule(state: Limiter, *changes: tuple[str, int]) -> Iterator[Limiter]:
    yield state._replace(until=0, **dict(changes))


class Quota(NamedTuple):
    """The end of a quota's latest window, and the permits issued in it."""

    end: int = 0
    used: int = 0

    def __str__(self) -> str:
        return f"{self.used} permits used in the window that ends at {self.end}"


def _use(state: Quota, count: int, end: int, limit: int) -> Iterator[Quota]:
    used = count + (state.used if end == state.end else 0)
    if used <= limit:
        yield Quota(end, used)


def _give_back(state: Quota, count: int, end: int) -> Iterator[Quota]:
    yield Quota(end, max(0, state.used - count)) if end == state.end else state


def _quota(resource: Resource, label: str) -> Part:
    """Model a quota: no call takes its window beyond the limit that the call reports."""
    part = Part(label, [Quota()], str)
    for call in resource.effective("folkmoot_acquire"):
        if call.is_answered and call.args[0]:
            part.add(call, _use, call.args[0], *call.output[:2])
    for call in resource.effective("folkmoot_refund"):
        part.add(call, _give_back, *call.args)
    for call in resource.effective(DELETED):
        part.add(call, becomes, Quota())
    return part


def rate_limiter(resource: Resource) -> Iterator[Part]:
    """Model a rate limiter. The rates count together, and each window's quota by itself."""
    windows = {_window_of(config) for config in resource.configs if config} or {""}
    for window in sorted(windows):
        own = resource if len(windows) == 1 else _under(resource, window)
        if window:
            yield _quota(own, window if len(windows) > 1 else "")
        elif sum(map(bool, own.configs)) <= 1:
            yield _one_rate(own)
        elif own.is_new and not own.effective("folkmoot_configure"):  # else a rate is unknown
            yield _several_rates(own)


def _window_of(config: dict[str, Any]) -> str:
    """Return the name of a quota's window, or "" for a rate."""
    return f"{config['window_ms']} ms" if "window_ms" in config else config.get("calendar", "")


def _under(resource: Resource, window: str) -> Resource:
    """Return the part of a limiter's history that concerns one window, or its rates."""
    calls = [
        call
        for call in resource.calls
        if call.name not in ("folkmoot_acquire", "folkmoot_refund")
        or _window_of(call.config) == window
    ]
    configs = [config for config in resource.configs if config and _window_of(config) == window]
    return attrs.evolve(resource, calls=calls, configs=configs)


def _admit(until: int, at_ms: int, accrual: int, burst_accrual: int) -> Iterator[int]:
    after = max(until, (at_ms - SLACK_MS) * 1000) + accrual
    if after <= at_ms * 1000 + burst_accrual:
        yield after


def _immediate_permits(resource: Resource) -> Iterator[tuple[Call, int, int]]:
    """Yield each call or event whose permits were usable at once, their count, and the log time."""
    for call in resource.effective("folkmoot_acquire"):
        if call.is_answered and call.args[0]:
            yield call, call.args[0], _log_time(call.output[0], call.output[-1])
    for call in resource.effective("folkmoot_enqueue"):
        match call.output, call.event:
            case ((0, place, *_), _, _, reset_ms), _:
                yield call, call.args[1], _log_time(place, reset_ms)
            case _, Call(output=(0, _), details=(_, at_ms, _)) as event:
                yield event, call.args[1], at_ms


def _log_time(place: int, reset_ms: int) -> int:
    """Return the time of a grant, from when its permits accrue and how long that takes."""
    return -(-place // 1000) - reset_ms


def _several_rates(resource: Resource) -> Part:
    """Model differing rates: together, they stay within the highest rate and the largest burst."""
    limits = [config for config in resource.configs if config]
    interval = min(Fraction(1000 * one.get("per_ms", 1000), one.get("rate", 1)) for one in limits)
    burst = max(one.get("burst", one.get("rate", 1)) for one in limits)
    part = Part("", [0], lambda until: f"the permits accrue until {until} microseconds")
    for call, count, at_ms in _immediate_permits(resource):
        part.add(call, _admit, at_ms, int(count * interval), int(burst * interval))
    for call in resource.effective("refund", "folkmoot_refund", DELETED):
        part.add(call, becomes, 0)
    return part


def _one_rate(resource: Resource) -> Part:
    """Model one rate: permits reserve intervals of log time, which must not overlap."""
    new = Limiter(0, max(resource.settings("rate", 1)), min(resource.settings("per_ms", 1000)))
    part = Part("", [new], str)
    for call in resource.effective("acquire"):
        if type(call.output) is tuple:
            part.add(call, _reserve, call.args[0] if resource.is_new else 0, call.output[1])
    for call in resource.effective("folkmoot_acquire"):
        if call.is_answered and call.args[0]:
            part.add(call, _reserve, call.args[0] if resource.is_new else 0, call.output[0])
    for call in resource.effective("enqueue", "folkmoot_enqueue"):
        grant = call.event or call
        has_status = call.name == "folkmoot_enqueue" and call.event is None
        output = field(grant.output, 0) if has_status else grant.output
        if type(output) is tuple and len(output) > 1:
            part.add(grant, _reserve, call.args[1] if resource.is_new else 0, output[1])
    for call in resource.effective("folkmoot_configure"):
        given, defaults = call.args[0], {"rate": 1, "per_ms": 1000}
        changes = [(name, given[name] or defaults[name]) for name in defaults if name in given]
        part.add(call, _reschedule, *changes)
    for call in resource.effective("folkmoot_reset_settings"):
        part.add(call, _reschedule, ("rate", new.rate), ("per_ms", new.per_ms))
    for call in resource.effective("refund", "folkmoot_refund"):
        part.add(call, _reschedule)
    for call in resource.effective(DELETED):
        part.add(call, becomes, new)
    return part
