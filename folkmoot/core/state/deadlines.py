"""The deadlines that machines have set, earliest first.

Pure: no I/O, no clock, no randomness. Log time comes in as a number; nothing here knows a timer.
What is due fires at the start of a batch (core/state/applying/entry_frame.py), and a server asks
for the earliest to know when a Tick is due.

`_times` is the truth; beside it stands the same in the order in which it fires, roughly: cut into
short buckets, each of which is sorted only when its time has come. Most deadlines never fire, as
they are moved or cleared before: to keep them all sorted made a `set` with a time to live dear.
What was moved or cleared leaves nothing behind that would have to be swept up one day.

Wall-clock deadlines are stored as WALL + Unix time, so they sort behind all log times. They are
compared with log time + `unix_offset`, and need no update when the offset changes.

A resource has at most `_SHARED_MAX` deadlines among those of the others. The rest go to an
`_Overflow` of its own, which can be dropped without visiting them.
"""

# ruff: noqa: SLF001 - a table reads its overflows
from __future__ import annotations

from bisect import bisect_right
from collections.abc import MutableMapping
from heapq import heappop, heappush
from typing import Any

from folkmoot.core.util.disposal import Pieces
from folkmoot.core.util.sharded_dict import PLAIN_MAX, sharded

TIME_MAX = (1 << 63) - 1
"""Log times end here, in some 292 million years: a later deadline is set to this one."""
WALL = TIME_MAX + 1
"""The Unix epoch on the scale of wall-clock deadlines."""
_MANY = 8
"""A resource with more than an eighth of all deadlines is dropped by looking at all of them."""
_SHARED_MAX = 20_000
_BUCKET_MAX = 160
_BUCKET_MIN = 40
"""A bucket that falls below it joins a neighbour."""

Due = tuple[int, int, str]
"""(time in ms, resource id, key): also the order in which deadlines fire."""


class WallDeadline(int):
    """WALL + a Unix time in ms. A plain int of that size means a log time that never comes."""

    __slots__ = ()


class Deadlines:
    """One deadline per (resource, key).

    - `_buckets` have exactly the deadlines of `_times`: bucket `i` those from `_starts[i]` on that
      lie below `_starts[i + 1]`. The first start lies below all deadlines.
    - A bucket has at most `_BUCKET_MAX` deadlines, and is not empty unless it is the only one.
    - `_early` is a heap of all that is in the first bucket, and of some that was; or it is empty.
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
        """One may be due before what `next` has said last: it was set since, or was left when those
        fired that were due. Who asks sets it back.
        """
        self._next = TIME_MAX + 1
        self._times: dict[int, MutableMapping[str, int]] = {}
        self._overflows: dict[int, _Overflow] = {}
        self.count_all = 0
        """How many there are."""
        self.unix_offset = 0
        """Unix time less log time, in ms."""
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
        """Set or move the deadline of a key. A time out of range is brought into it."""
        kind = type(time)
        if (kind is not int and kind is not WallDeadline) or type(key) is not str:
            raise TypeError(
                f"deadline {key!r} at {time!r}: a key is a str, a time an int of milliseconds"
            )
        if not key.isascii():
            key.encode()  # fails here for what no compaction could save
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
        """Return False if the resource needs no overflow."""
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
            raise TypeError(f"deadline {key!r}: a key is a str")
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
        """Return what is due at log time `time`, the first `most` in order, to be claimed one by
        one.

        What is set while these fire, even if it is due at once, is not among them: a machine that
        always sets its deadline anew cannot keep the batch from going on.
        """
        first = self.next()
        if first is None or first > time:
            return []
        self.is_earlier = True
        found = self._between(0, time, most)
        if self.may_have_wall and len(found) < most:  # last, so that a backlog delays no lock
            found += self.due_by_wall(time, most - len(found))
        return found[:most]

    def claim(self, item: Due) -> bool:
        """Remove the deadline and say True, unless it was moved or cleared since `due`."""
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
            self._cut(at)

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
                self._cut(at)

    def _remove_all(self, resource_id: int) -> None:
        """Remove a resource's deadlines by looking at all that there are: 0.1 us each."""
        before = zip(self._starts, self._buckets, strict=True)
        self._begin()
        for start, bucket in before:
            left = dict.fromkeys([due for due in bucket if due[1] != resource_id])
            if len(self._buckets[-1]) + len(left) <= _BUCKET_MAX:
                self._buckets[-1].update(left)
            else:
                self._starts.append(start)
                self._buckets.append(left)

    def _cut(self, at: int) -> None:
        """Make two buckets of one."""
        rising = sorted(self._buckets[at])
        half = len(rising) // 2
        self._buckets[at : at + 1] = dict.fromkeys(rising[:half]), dict.fromkeys(rising[half:])
        self._starts.insert(at + 1, rising[half])
        if not at:
            self._early.clear()


class _Overflow(Deadlines):
    """Further deadlines of one resource. It caches the earliest, because every batch asks."""

    __slots__ = ("_is_current",)

    def __init__(self, resource_id: int) -> None:
        super().__init__()
        self._times[resource_id] = {}
        self._buckets = Pieces(self._buckets)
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
