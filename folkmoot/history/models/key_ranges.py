"""Finding the operations on key ranges that matter to each key, without trying every pair.

Pure: no I/O, no clock, no randomness.

A key that is known to be absent stays so until a call names it. Range operations therefore matter
only from the last time it was found absent before its first call, to the first time after its last.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Container, Mapping, Sequence
from typing import NamedTuple

from folkmoot.history.calls import NEVER
from folkmoot.history.search import Operation


class KeyRange(NamedTuple):
    """An operation on every key from `low` up to, but excluding, `high`."""

    low: str
    high: str
    operation: Operation
    excepted: Container[str] = ()
    finds_absent: bool = False

    def among(self, keys: list[str]) -> list[str]:
        """Return the keys, from a sorted list, that this range operation affects."""
        found = keys[bisect_left(keys, self.low) : bisect_left(keys, self.high)]
        return [key for key in found if key not in self.excepted]


def operations_by_key(
    own: Mapping[str, Sequence[Operation]], ranges: Sequence[KeyRange], *, is_new: bool
) -> dict[str, list[Operation]]:
    """Return the relevant range operations for each key, given the operations that name it."""
    first = {key: min(one.call.began for one in found) for key, found in own.items()}
    last = {key: max(one.call.ended for one in found) for key, found in own.items()}
    answered = [one for one in ranges if one.operation.call.is_answered]
    since = first if is_new else _last_found_absent(first, answered)
    until = dict.fromkeys(own, NEVER)
    found: dict[str, list[Operation]] = {key: [] for key in own}

    waiting, active = sorted(own, key=since.__getitem__, reverse=True), list[str]()
    for one in sorted(answered, key=lambda one: one.operation.call.began):
        call = one.operation.call
        while waiting and since[waiting[-1]] <= call.ended:
            insort(active, waiting.pop())
        for key in one.among(active):
            if call.began > until[key]:
                del active[bisect_left(active, key)]
            elif call.ended >= since[key]:
                found[key].append(one.operation)
                if one.finds_absent and call.began > last[key]:
                    until[key] = min(until[key], call.ended)

    keys = sorted(own)
    for one in ranges:
        if not one.operation.call.is_answered:  # it may take effect at any later time
            for key in one.among(keys):
                if one.operation.call.began <= until[key]:
                    found[key].append(one.operation)
    return found


def _last_found_absent(first: Mapping[str, float], ranges: Sequence[KeyRange]) -> dict[str, float]:
    """For each key, return the start time of the last range operation that found the key absent and
    returned before `first[key]`. The time is 0 if there is no such operation.
    """
    since = dict.fromkeys(first, 0.0)
    waiting, active = sorted(first, key=first.__getitem__), list[str]()
    for one in sorted(ranges, key=lambda one: one.operation.call.ended, reverse=True):
        while waiting and first[waiting[-1]] > one.operation.call.ended:
            insort(active, waiting.pop())
        for key in one.among(active) if one.finds_absent else ():
            since[key] = one.operation.call.began
            del active[bisect_left(active, key)]
    return since
