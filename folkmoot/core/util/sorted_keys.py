"""A sorted set of keys, stored as a list of small buckets.

Pure: no I/O, no clock, no randomness.

Maps use it to list their keys in code point order, which is also the order of their UTF-8 bytes.
Grant queues use it to order waiting claims by rank.

Adding or removing a key takes a binary search and moves at most `2 * _BUCKET` pointers within a
bucket. A single list would instead need sorting or merging before a listing, which blocks the
server's loop for 30 ms with a million keys.

A search among a million keys takes 2 us, which is too slow when a restore adds them all. `load`
therefore sorts a few thousand keys at a time, and appends them to large, unsorted buckets. Such a
bucket is sorted and split when it is first searched, or when it grows too large. No step takes more
than a few milliseconds.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterator
from typing import Generic, TypeVar

from folkmoot.core.util.disposal import DeferredFree

K = TypeVar("K", str, int, tuple[int, int], tuple[int, int, int], tuple[str, int])

_BUCKET = 512
_FREED_TOGETHER_MAX = 32
"""More buckets than this are freed in steps."""
_UNSORTED_MAX = 16384
_BUFFER_MAX = 4096
"""How many keys `load` buffers before it distributes them to the buckets."""


class SortedKeys(Generic[K]):
    """A set of keys that can be iterated in order from any point.

    - No bucket is empty, and all keys of a bucket are less than all keys of the next.
    - `_lasts[i]` is the greatest key of `_buckets[i]`.
    - A bucket is sorted unless it has more than `2 * _BUCKET` keys. Such a bucket is sorted and
      split before it is searched.
    - `_buffer` holds the loaded keys that are not in a bucket yet.
    """

    __slots__ = ("_buckets", "_buffer", "_lasts")

    def __init__(self) -> None:
        self._buckets: list[list[K]] = []
        self._lasts: list[K] = []
        self._buffer: list[K] = []

    def load(self, key: K) -> None:
        """Add a key during a bulk load. It must not be in the set yet."""
        buffer = self._buffer
        buffer.append(key)
        if len(buffer) >= _BUFFER_MAX:
            self._flush_buffer()

    def add(self, key: K) -> None:
        """Add a key, which must not be in the set yet."""
        lasts = self._lasts
        if lasts and not self._buffer and key > lasts[-1]:
            at = len(lasts)  # the usual case for a queue of waiters, which needs no search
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
            self._split(at, _BUCKET)

    def remove(self, key: K) -> None:
        """Remove a key, which must be in the set."""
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
        if self._buffer:
            self._flush_buffer()
        if not self._buckets:
            return None
        if len(self._buckets[0]) > 2 * _BUCKET:
            self._split(0, _BUCKET)
        return self._buckets[0][0]

    def last(self) -> K | None:
        """Return the greatest key, if there is any."""
        if self._buffer:
            self._flush_buffer()
        return self._lasts[-1] if self._lasts else None

    def __bool__(self) -> bool:
        return bool(self._buckets or self._buffer)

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
        """Yield the keys from `start` (inclusive). Call no other method during the iteration."""
        at = self._find(start)
        first = bisect_left(self._buckets[at], start) if at < len(self._buckets) else 0
        while at < len(self._buckets):
            if len(self._buckets[at]) > 2 * _BUCKET:
                self._split(at, _BUCKET)
            bucket = self._buckets[at]
            for position in range(first, len(bucket)):
                yield bucket[position]
            at, first = at + 1, 0

    def _find(self, key: K) -> int:
        """Return the index of the bucket where `key` belongs, and ensure that it is sorted.

        Returns the number of buckets if `key` is greater than every key in the set.
        """
        if self._buffer:
            self._flush_buffer()
        at = bisect_left(self._lasts, key)
        if at < len(self._lasts) and len(self._buckets[at]) > 2 * _BUCKET:
            self._split(at, _BUCKET)
            at = bisect_left(self._lasts, key)
        return at

    def _flush_buffer(self) -> None:
        """Distribute the buffered keys to their buckets, starting with the last bucket."""
        buffer, self._buffer = sorted(self._buffer), []
        if not self._lasts:
            self._buckets.append([])
            self._lasts.append(buffer[-1])
        self._lasts[-1] = max(self._lasts[-1], buffer[-1])
        stop = len(buffer)
        for at in range(len(self._lasts) - 1, -1, -1):
            start = bisect_right(buffer, self._lasts[at - 1]) if at else 0
            if start == stop:
                continue
            bucket = self._buckets[at]
            bucket += buffer[start:stop]
            stop = start
            if len(bucket) > _UNSORTED_MAX:
                self._split(at, _UNSORTED_MAX // 2)
            elif len(bucket) <= 2 * _BUCKET:
                bucket.sort()

    def _split(self, at: int, size: int) -> None:
        """Sort a bucket, and split it evenly into buckets of about `size` keys or more."""
        bucket = self._buckets[at]
        bucket.sort()
        size = -(-len(bucket) // (len(bucket) // size))
        parts = [bucket[start : start + size] for start in range(0, len(bucket), size)]
        self._buckets[at : at + 1] = parts
        self._lasts[at : at + 1] = [part[-1] for part in parts]
        if type(self._buckets) is list and len(self._buckets) > _FREED_TOGETHER_MAX:
            self._buckets = DeferredFree(self._buckets)
