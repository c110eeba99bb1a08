"""A sorted set of keys: a list cut into short buckets.

Pure: no I/O, no clock, no randomness. A map lists its keys by it (str, in the order of Unicode code
points, which is also that of the UTF-8 bytes), and the claims that wait for a grant stand in it by
rank.

A key costs one search among the buckets' last keys and one move of at most `2 * _BUCKET` pointers,
so nothing here takes time in proportion to all keys, and the first listing of a million keys costs
no more than the tenth. (One sorted list would have to be sorted, or merged anew, before a listing:
30 ms for a million keys, inside the server's loop.)

A search costs 2 us among a million keys, which is too much where a million keys come at once, at a
restore. `load` sorts them by thousands and pours each run into few large, ROUGH buckets. A rough
bucket is sorted and cut only when a key in it is looked for. No step takes longer than a few
milliseconds.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterator
from typing import Generic, TypeVar

from folkmoot.core.util.disposal import Pieces

K = TypeVar("K", str, int, tuple[int, int], tuple[int, int, int])

_BUCKET = 512
_FREED_TOGETHER_MAX = 32
"""More buckets than this are freed in steps."""
_ROUGH_MAX = 16384
_LATE_MAX = 4096
"""Loaded keys that are collected before they are poured into buckets."""


class SortedKeys(Generic[K]):
    """A set of keys that can be walked in order from any point.

    - No bucket is empty, and every key of one lies below every key of the next.
    - `_lasts[i]` is the greatest key of `_buckets[i]`.
    - A bucket is sorted, except a rough one: that is one with more than `2 * _BUCKET` keys. It is
      cut before a key in it is looked for.
    - `_late` holds what was loaded and is in no bucket yet.
    """

    __slots__ = ("_buckets", "_lasts", "_late")

    def __init__(self) -> None:
        self._buckets: list[list[K]] = []
        self._lasts: list[K] = []
        self._late: list[K] = []

    def load(self, key: K) -> None:
        """Add a key that is not there, as one of very many."""
        late = self._late
        late.append(key)
        if len(late) >= _LATE_MAX:
            self._pour()

    def add(self, key: K) -> None:
        """Add a key that is not there."""
        lasts = self._lasts
        if lasts and not self._late and key > lasts[-1]:
            at = len(lasts)  # mostly so for who waits: no search
        else:
            at = self._find(key)
        if not lasts:
            self._buckets.append([key])
            lasts.append(key)
            return
        if at == len(lasts):
            at -= 1
            bucket = self._buckets[at]
            bucket.append(key)
            lasts[at] = key
        else:
            bucket = self._buckets[at]
            insort(bucket, key)
        if len(bucket) > 2 * _BUCKET:
            self._cut(at, _BUCKET)

    def remove(self, key: K) -> None:
        """Remove a key that is there."""
        at = self._find(key)
        bucket = self._buckets[at]
        position = bisect_left(bucket, key)
        assert bucket[position] == key, f"{key!r} is not there, {bucket[position]!r} is"
        del bucket[position]
        if not bucket:
            del self._buckets[at], self._lasts[at]
        else:
            self._lasts[at] = bucket[-1]

    def first(self) -> K | None:
        """Return the least key, if there is any."""
        if self._late:
            self._pour()
        if not self._buckets:
            return None
        if len(self._buckets[0]) > 2 * _BUCKET:
            self._cut(0, _BUCKET)
        return self._buckets[0][0]

    def last(self) -> K | None:
        """Return the greatest key, if there is any."""
        if self._late:
            self._pour()
        return self._lasts[-1] if self._lasts else None

    def __bool__(self) -> bool:
        return bool(self._buckets or self._late)

    def last_up_to(self, key: K) -> K | None:
        """Return the greatest key that is not above `key`, if there is any."""
        return self._last(key, bisect_right)

    def last_below(self, key: K) -> K | None:
        """Return the greatest key below `key`, if there is any."""
        return self._last(key, bisect_left)

    def _last(self, key: K, bisect: Callable[[list[K], K], int]) -> K | None:
        at = self._find(key)
        if at < len(self._buckets):
            bucket = self._buckets[at]
            position = bisect(bucket, key)
            if position:
                return bucket[position - 1]
        return self._lasts[at - 1] if at else None

    def walk(self, start: K) -> Iterator[K]:
        """Yield the keys from `start` (inclusive) on; nothing else may be called meanwhile."""
        at = self._find(start)
        first = bisect_left(self._buckets[at], start) if at < len(self._buckets) else 0
        while at < len(self._buckets):
            if len(self._buckets[at]) > 2 * _BUCKET:
                self._cut(at, _BUCKET)
            bucket = self._buckets[at]
            for position in range(first, len(bucket)):
                yield bucket[position]
            at, first = at + 1, 0

    def _find(self, key: K) -> int:
        """Return which bucket has the key, or would, and sort it; above all: how many there are."""
        if self._late:
            self._pour()
        at = bisect_left(self._lasts, key)
        if at < len(self._lasts) and len(self._buckets[at]) > 2 * _BUCKET:
            self._cut(at, _BUCKET)
            at = bisect_left(self._lasts, key)
        return at

    def _pour(self) -> None:
        """Put what was loaded into its buckets, from the last to the first."""
        late, self._late = sorted(self._late), []
        if not self._lasts:
            self._buckets.append([])
            self._lasts.append(late[-1])
        self._lasts[-1] = max(self._lasts[-1], late[-1])
        stop = len(late)
        for at in range(len(self._lasts) - 1, -1, -1):
            start = bisect_right(late, self._lasts[at - 1]) if at else 0
            if start == stop:
                continue
            bucket = self._buckets[at]
            bucket += late[start:stop]
            stop = start
            if len(bucket) > _ROUGH_MAX:
                self._cut(at, _ROUGH_MAX // 2)
            elif len(bucket) <= 2 * _BUCKET:
                bucket.sort()

    def _cut(self, at: int, size: int) -> None:
        """Sort a bucket and cut it evenly, into parts of `size` or somewhat more."""
        bucket = self._buckets[at]
        bucket.sort()
        size = -(-len(bucket) // (len(bucket) // size))
        parts = [bucket[start : start + size] for start in range(0, len(bucket), size)]
        self._buckets[at : at + 1] = parts
        self._lasts[at : at + 1] = [part[-1] for part in parts]
        if type(self._buckets) is list and len(self._buckets) > _FREED_TOGETHER_MAX:
            self._buckets = Pieces(self._buckets)
