"""A mapping that never resizes or frees all of its entries at once.

Pure: no I/O, no clock, no randomness. `hash` differs between replicas, but only chooses a shard.

A dict rebuilds its whole table when it grows, and also after enough deletions and insertions at a
steady size. Its owner therefore wraps it with `sharded` once it has PLAIN_MAX keys. Nothing is
copied: the dict keeps the keys that it has, and new keys are spread over SHARDS small dicts.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, MutableMapping
from itertools import chain
from typing import Any, TypeVar

from folkmoot.core.util.disposal import DeferredFree

K = TypeVar("K", str, int)
V = TypeVar("V")

PLAIN_MAX = 80_000
"""Just below a size at which CPython resizes a dict."""
SHARDS = 1021
_RUN_BITS = 10
"""Low hash bits to ignore, so that consecutive integers share a shard. If they were spread evenly,
all shards would resize at the same time.
"""
_MISSING: Any = object()


class ShardedDict(MutableMapping[K, V]):
    """A large mapping. Iteration sorts the keys, so that it is the same on every replica.

    The choice of a shard is repeated in each method, because a call would double its cost.
    """

    __slots__ = ("_count", "_first", "_shards")

    def __init__(self, first: dict[K, V]) -> None:
        self._first: dict[K, V] = first
        self._shards: list[dict[K, V]] = DeferredFree([*({} for _ in range(SHARDS)), first])
        self._count = len(first)

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[K]:
        return iter(sorted(chain.from_iterable(self._shards)))

    def __contains__(self, key: object) -> bool:
        return self._count > 0 and (
            key in self._first or key in self._shards[(hash(key) >> _RUN_BITS) % SHARDS]
        )

    def __getitem__(self, key: K) -> V:
        first = self._first
        return (first if key in first else self._shards[(hash(key) >> _RUN_BITS) % SHARDS])[key]

    def __setitem__(self, key: K, value: V) -> None:
        first = self._first
        shard = first if key in first else self._shards[(hash(key) >> _RUN_BITS) % SHARDS]
        if key not in shard:
            self._count += 1
        shard[key] = value

    def __delitem__(self, key: K) -> None:
        self.pop(key)

    def get(self, key: K, default: Any = None) -> Any:
        """Return the key's value, or the default."""
        if key in self._first:
            return self._first[key]
        return self._shards[(hash(key) >> _RUN_BITS) % SHARDS].get(key, default)

    def pop(self, key: K, default: Any = _MISSING) -> Any:
        """Remove a key, and return its value or the default."""
        first = self._first
        shard = first if key in first else self._shards[(hash(key) >> _RUN_BITS) % SHARDS]
        if key in shard:
            self._count -= 1
        elif default is not _MISSING:
            return default
        return shard.pop(key)

    def update(self, other: Any = (), /) -> None:
        """Set the items of a mapping, or of an iterable of pairs."""
        first, shards = self._first, self._shards
        for key, value in other.items() if isinstance(other, Mapping) else other:
            shard = first if key in first else shards[(hash(key) >> _RUN_BITS) % SHARDS]
            if key not in shard:
                self._count += 1
            shard[key] = value


def sharded(table: MutableMapping[K, V]) -> MutableMapping[K, V]:
    """Return the sharded form of a table, to be used in its place. Idempotent."""
    return ShardedDict(table) if isinstance(table, dict) else table


def unordered_items(table: Mapping[K, V]) -> Iterator[tuple[K, V]]:
    """Yield the items without sorting them first. Their order must not affect replicated state."""
    for shard in table._shards if isinstance(table, ShardedDict) else (table,):  # noqa: SLF001
        yield from shard.items()
