"""The deadlines that machines have set, ordered by time.

Pure: no I/O, no clock, no randomness.

There are no timers here. Due deadlines fire at the start of a batch
(core/state/applying/entry_frame.py), and the leader uses the earliest one to schedule a Tick.

`_times` is the authoritative table. An index divides the deadlines into small buckets by time, and
a bucket is sorted only when needed. Most deadlines are moved or cleared before they fire, so
keeping them fully sorted would make writes with a TTL needlessly expensive. Moving or clearing a
deadline removes it from its bucket at once, so no later sweep is needed.

Wall-clock deadlines are stored as `WALL` + Unix time, so they sort after all log times. They are
compared with log time + `unix_offset`, and need no update when the offset changes.

A resource has at most `_SHARED_MAX` deadlines in the shared index. The rest go to its own
`_Overflow`, which can be dropped without visiting them.
"""

# ruff: noqa: SLF001 - a table reads its overflows
from __future__ import annotations

from bisect import bisect_right
from collections.abc import MutableMapping
from heapq import heappop, heappush
from typing import Any

from folkmoot.core.util.disposal import DeferredFree
from folkmoot.core.util.sharded_dict import PLAIN_MAX, sharded

TIME_MAX = (1 << 63) - 1
"""The greatest log time, about 292 million years. Later deadlines are clamped to it."""
WALL = TIME_MAX + 1
"""The offset added to a Unix time in ms to store it as a deadline, above every log time."""
_MANY = 8
"""`drop` rebuilds the index if it removes more than 1/_MANY as many deadlines as remain."""
_SHARED_MAX = 20_000
_BUCKET_MAX = 160
_BUCKET_MIN = 40
"""A bucket that shrinks below this size is merged with a neighbour."""

Due = tuple[int, int, str]
"""(time in ms, resource id, key): also the order in which deadlines fire."""


class WallDeadline(int):
    """A deadline that follows the wall clock. Its value is `WALL` plus a Unix time in ms.

    The type is needed because a plain int that large is taken as a log time that never comes.
    """

    __slots__ = ()


class Deadlines:
    """A table with at most one deadline per (resource, key).

    - `_buckets` hold exactly the deadlines of `_times`. Bucket `i` covers the range from
      `_starts[i]` up to but excluding `_starts[i + 1]`. The first start precedes all deadlines.
    - A bucket has at most `_BUCKET_MAX` deadlines, and is not empty unless it is the only one.
    - `_early` is either empty, or a heap of the whole first bucket plus some removed deadlines.
    - An overflow is not empty, and has no key that is in `_times`.
    """

    __slots__ = (
        "_buckets",
        "_early",
        "_next",
        "_overflows",
        "_starts",
        "_times",
        "count_all",
        "is_earlier",
        "may_have_wall",
        "unix_offset",
    )

    def __init__(self) -> None:
        self.is_earlier = False
        """Whether the server must call `next` again, because a deadline may be due sooner.

        It is set when an earlier deadline is added, or when a batch may not have fired all that
        were due. The multiplexer resets it after each batch.
        """
        self._next = TIME_MAX + 1
        self._times: dict[int, MutableMapping[str, int]] = {}
        self._overflows: dict[int, _Overflow] = {}
        self.count_all = 0
        """The number of deadlines, including those in the per-resource `_Overflow` tables."""
        self.unix_offset = 0
        """Unix time minus log time, in ms."""
        self.may_have_wall = False
        """False only if there is no wall-clock deadline."""
        self._begin()

    def _begin(self) -> None:
        self._starts: list[Due] = [(-1, 0, "")]
        self._buckets: list[dict[Due, None]] = [{}]
        self._early: list[Due] = []

    def __len__(self) -> int:
        return self.count_all

    def set(self, resource_id: int, key: str, time: int) -> None:
        """Set or move a key's deadline. A log time is clamped to the range 0 to `TIME_MAX`."""
        kind = type(time)
        if (kind is not int and kind is not WallDeadline) or type(key) is not str:
            raise TypeError(
                f"deadline {key!r} at {time!r}: the key must be a str, "
                "and the time an int of milliseconds"
            )
        if not key.isascii():
            key.encode()  # fail now for a key that a snapshot could not encode
        if kind is WallDeadline:
            time, self.may_have_wall = int(time), True
            self.is_earlier |= time - WALL - self.unix_offset < self._next
        elif not 0 <= time <= TIME_MAX:
            time = 0 if time < 0 else TIME_MAX
        times = self._times.get(resource_id)
        before = None if times is None else times.get(key)
        if (
            before is None
            and (self.count_all >= _SHARED_MAX or self._overflows)
            and self._set_in_overflow(resource_id, key, time)
        ):
            return
        if times is None:
            times = self._times[resource_id] = {}
        if before == time:
            return
        if before is None:
            self.count_all += 1
        else:
            self._remove((before, resource_id, key))
        times[key] = time
        self._add((time, resource_id, key))

    def _set_in_overflow(self, resource_id: int, key: str, time: int) -> bool:
        """Set a deadline in the resource's own `_Overflow` table, and return True.

        Returns False instead if the resource has no such table and fewer than `_SHARED_MAX`
        deadlines. The caller then uses the shared index.
        """
        overflow = self._overflows.get(resource_id)
        if overflow is None:
            if len(self._times.get(resource_id, ())) < _SHARED_MAX:
                return False
            overflow = self._overflows[resource_id] = _Overflow(resource_id)
        self.count_all += overflow.put(resource_id, key, time)
        self.is_earlier |= time < self._next
        return True

    def get(self, resource_id: int, key: str) -> int | None:
        """Return the deadline of a key, if it has one."""
        time = self._times[resource_id].get(key) if resource_id in self._times else None
        if time is None and resource_id in self._overflows:
            return self._overflows[resource_id].get(resource_id, key)
        return time

    def clear(self, resource_id: int, key: str) -> None:
        """Forget the deadline of a key, if it has one."""
        if type(key) is not str:
            raise TypeError(f"deadline {key!r}: the key must be a str")
        times = self._times.get(resource_id)
        time = None if times is None else times.pop(key, None)
        if time is None:
            if resource_id in self._overflows:
                self.count_all -= self._overflows[resource_id].discard(resource_id, key)
                if not self._overflows[resource_id].count_all:
                    del self._overflows[resource_id]
            return
        if not times:
            del self._times[resource_id]
        self.count_all -= 1
        self._remove((time, resource_id, key))

    def count(self, resource_id: int) -> int:
        """Return how many deadlines a resource has."""
        return len(self._times.get(resource_id, ())) + len(self._overflows.get(resource_id, ()))

    def drop(self, resource_id: int) -> None:
        """Forget all deadlines of a resource."""
        if resource_id in self._overflows:
            self.count_all -= len(self._overflows.pop(resource_id))
        times = self._times.pop(resource_id, None)
        if times is None:
            return
        self.count_all -= len(times)
        if not self._times:
            self._begin()
        elif len(times) * _MANY > self.count_all:
            self._remove_all(resource_id)
        else:
            for key, time in times.items():
                self._remove((time, resource_id, key))

    def next(self) -> int | None:
        """Return the earliest deadline (ms of log time)."""
        if not self.count_all:
            self._next = TIME_MAX + 1
            return None
        first, early = self._buckets[0], self._early
        while early and early[0] not in first:
            heappop(early)
        if not early:
            early += sorted(first)
        self._next = early[0][0] if early else TIME_MAX
        if self.may_have_wall:
            self._next = min(self._next, self._next_wall())
        if self._overflows:
            for overflow in self._overflows.values():
                self._next = min(self._next, overflow.next_at(self.unix_offset))
                self.may_have_wall |= overflow.may_have_wall
        return self._next

    def first_in_log_time(self) -> int | None:
        """Return the earliest deadline that does not follow the wall clock."""
        firsts = (due[0] for part in self._parts() for due in part._buckets[0])
        return min((time for time in firsts if time < TIME_MAX), default=None)

    def _parts(self) -> list[Deadlines]:
        return [self, *self._overflows.values()]

    def _next_wall(self) -> int:
        """Return the log time of the earliest wall-clock deadline, or TIME_MAX."""
        at = bisect_right(self._starts, (WALL, 0, "")) - 1
        for bucket in self._buckets[at : at + 2]:
            if times := [due[0] for due in bucket if due[0] >= WALL]:
                return max(min(times) - WALL - self.unix_offset, 0)
        self.may_have_wall = False
        return TIME_MAX

    def due_by_wall(self, time: int, most: int) -> list[Due]:
        """Return the first `most` wall-clock deadlines that are due at log time `time`."""
        return self._between(WALL, WALL + time + self.unix_offset, most)

    def _between(self, first: int, last: int, most: int) -> list[Due]:
        """Return the first `most` deadlines in an inclusive range of times."""
        found: list[Due] = []
        for part in self._parts():
            starts, count = part._starts, len(found)
            end = found[-1] if count == most > 0 else (last + 1, 0, "")
            for at in range(bisect_right(starts, (first, 0, "")) - 1, len(starts)):
                if starts[at] >= end or len(found) - count >= most:
                    break
                found += [due for due in part._buckets[at] if first <= due[0] <= last]
            found = sorted(found)[:most]
        return found

    def due(self, time: int, most: int) -> list[Due]:
        """Return up to `most` deadlines that are due at log time `time`, in firing order.

        The caller must `claim` each before firing it. Deadlines set in the meantime are not in the
        list, so a machine that keeps setting a due deadline cannot stall the batch.
        """
        first = self.next()
        if first is None or first > time:
            return []
        self.is_earlier = True
        found = self._between(0, time, most)
        # Wall-clock deadlines come last, so a backlog of them cannot delay a lock's deadlines.
        if self.may_have_wall and len(found) < most:
            found += self.due_by_wall(time, most - len(found))
        return found[:most]

    def claim(self, item: Due) -> bool:
        """Remove a due deadline and return True, unless it was moved or cleared since `due`."""
        if self.get(item[1], item[2]) != item[0]:
            return False
        self.clear(item[1], item[2])
        return True

    def snapshot(self) -> list[Any]:
        """All deadlines as [time, resource id, key], in the order in which they fire."""
        return sorted(
            [time, resource_id, key]
            for part in self._parts()
            for resource_id, times in part._times.items()
            for key, time in times.items()
        )

    def of(self, resource_id: int) -> list[Any]:
        """A resource's deadlines as [key, time], in order of key."""
        found = [[key, time] for key, time in self._times.get(resource_id, {}).items()]
        if resource_id in self._overflows:
            found += self._overflows[resource_id].of(resource_id)
        return sorted(found)

    def _add(self, due: Due) -> None:
        if due[0] < self._next:
            self.is_earlier = True
        at = bisect_right(self._starts, due) - 1
        bucket = self._buckets[at]
        bucket[due] = None
        if not at and self._early:
            heappush(self._early, due)
            if len(self._early) > 2 * _BUCKET_MAX:
                self._early.clear()
        if len(bucket) > _BUCKET_MAX:
            self._split(at)

    def _remove(self, due: Due) -> None:
        buckets = self._buckets
        at = bisect_right(self._starts, due) - 1
        bucket = buckets[at]
        del bucket[due]
        if len(bucket) < _BUCKET_MIN and len(buckets) > 1:
            at = max(at - 1, 0)
            buckets[at : at + 2] = [buckets[at] | buckets[at + 1]]
            del self._starts[at + 1]
            if not at:
                self._early.clear()
            if len(buckets[at]) > _BUCKET_MAX:
                self._split(at)

    def _remove_all(self, resource_id: int) -> None:
        """Remove a resource's deadlines by scanning all buckets, at about 0.1 µs per deadline."""
        before = zip(self._starts, self._buckets, strict=True)
        self._begin()
        for start, bucket in before:
            left = dict.fromkeys([due for due in bucket if due[1] != resource_id])
            if len(self._buckets[-1]) + len(left) <= _BUCKET_MAX:
                self._buckets[-1].update(left)
            else:
                self._starts.append(start)
                self._buckets.append(left)

    def _split(self, at: int) -> None:
        """Split a bucket in half."""
        ordered = sorted(self._buckets[at])
        half = len(ordered) // 2
        self._buckets[at : at + 1] = dict.fromkeys(ordered[:half]), dict.fromkeys(ordered[half:])
        self._starts.insert(at + 1, ordered[half])
        if not at:
            self._early.clear()


class _Overflow(Deadlines):
    """A separate table for one resource's deadlines, once it has `_SHARED_MAX` in the main one.

    The time of the earliest deadline is cached, because every batch asks for it.
    """

    __slots__ = ("_is_current",)

    def __init__(self, resource_id: int) -> None:
        super().__init__()
        self._times[resource_id] = {}
        self._buckets = DeferredFree(self._buckets)
        self._is_current = False

    def put(self, resource_id: int, key: str, time: int) -> bool:
        """Set a validated deadline, and return whether the key is new."""
        times = self._times[resource_id]
        before, times[key] = times.get(key), time
        if before is not None:
            self._remove((before, resource_id, key))
        self._add((time, resource_id, key))
        self.count_all += before is None
        self.may_have_wall |= time >= WALL
        self._is_current = False
        if self.count_all == PLAIN_MAX:
            self._times[resource_id] = sharded(times)
        return before is None

    def discard(self, resource_id: int, key: str) -> bool:
        """Clear a deadline, and return whether it existed."""
        count, self._is_current = self.count_all, False
        self.clear(resource_id, key)
        return self.count_all < count

    def next_at(self, unix_offset: int) -> int:
        """Return the log time of the earliest deadline."""
        if not self._is_current or unix_offset != self.unix_offset:
            self._is_current, self.unix_offset = True, unix_offset
            self.next()
        return self._next
