"""The recorded idempotency keys, with the results of their writes.

Pure: no I/O, no clock, no randomness. Part of the session table (`sessions/table.py`).

Keys expire on the lease clock, which never runs faster than real time. None is dropped earlier: at
a limit, new ones are refused.
"""

from __future__ import annotations

import heapq
import struct
from collections import Counter
from collections.abc import Iterator
from typing import Any

from folkmoot.core.errors import LimitExceeded
from folkmoot.core.protocol.idempotency import KEY_BYTES

IDENTITY_KEYS_MAX = 1_000_000
"""The most keys of one identity. Over two minutes, that is 8,300 writes per second."""
KEYS_MAX = 2 * IDENTITY_KEYS_MAX
"""The most keys in a cluster. One identity cannot use them all."""
_UNIT_BYTES = 128
"""A key counts once more against the limits for each time that its record has this size."""
_EXPIRED_MAX = 50_000
"""About the most keys that one call of `expire` removes."""
_HEAD = struct.Struct(f">{KEY_BYTES}sI")


class IdempotencyKeys:
    """Maps each identity's keys to records, which are opaque here.

    - A *chunk* has an identity's keys that expire in one second, encoded with their records. A
      snapshot copies the chunks, and so does no work for each key.
    - `_due` is a heap of the keys of `_chunks`.
    """

    def __init__(self) -> None:
        self.size = 0
        """The number of keys, as counted against the limits."""
        self._sizes = Counter[str]()
        self._records: dict[str, dict[bytes, bytes]] = {}
        self._chunks: dict[tuple[int, str], bytearray] = {}
        self._due: list[tuple[int, str]] = []

    def get(self, identity: str, key: bytes) -> bytes | None:
        """Return a key's record, if it has one."""
        records = self._records.get(identity)
        return None if records is None else records.get(key)

    def check_room(self, identity: str) -> None:
        """Raise LimitExceeded unless the identity may record another key."""
        if self._sizes[identity] >= IDENTITY_KEYS_MAX:
            owner, limit = "this identity", IDENTITY_KEYS_MAX
        elif self.size >= KEYS_MAX:
            owner, limit = "the cluster", KEYS_MAX
        else:
            return
        raise LimitExceeded(
            f"{owner} has {limit} idempotency keys, which is the limit: retry when some expire"
        )

    def add(self, identity: str, key: bytes, record: bytes, until_ms: int) -> None:
        """Record a new key, until at least this time on the lease clock."""
        self._chunk(until_ms // 1000 + 1, identity).extend(_HEAD.pack(key, len(record)) + record)
        self._index(identity, key, record)

    def expire(self, now_ms: int) -> None:
        """Remove keys that have expired by this time on the lease clock, the oldest first."""
        size_min = self.size - _EXPIRED_MAX
        while self._due and self._due[0][0] * 1000 <= now_ms and self.size > size_min:
            _, identity = place = heapq.heappop(self._due)
            records, freed = self._records[identity], 0
            for key, record in _decode(bytes(self._chunks.pop(place))):
                del records[key]
                freed += _size(record)
            self.size -= freed
            self._sizes[identity] -= freed
            if not records:
                del self._records[identity], self._sizes[identity]

    def snapshot(self) -> list[list[Any]]:
        """Return the keys as plain data."""
        return [[*place, bytes(chunk)] for place, chunk in self._chunks.items()]

    def restore(self, chunks: list[list[Any]]) -> None:
        """Add the keys that `snapshot` returned."""
        for second, identity, chunk in chunks:
            self._chunk(second, identity).extend(chunk)
            for key, record in _decode(chunk):
                self._index(identity, key, record)

    def _chunk(self, second: int, identity: str) -> bytearray:
        place = second, identity
        if place not in self._chunks:
            self._chunks[place] = bytearray()
            self._records.setdefault(identity, {})
            heapq.heappush(self._due, place)
        return self._chunks[place]

    def _index(self, identity: str, key: bytes, record: bytes) -> None:
        self._records[identity][key] = record
        size = _size(record)
        self._sizes[identity] += size
        self.size += size


def _size(record: bytes) -> int:
    return 1 + len(record) // _UNIT_BYTES


def _decode(chunk: bytes) -> Iterator[tuple[bytes, bytes]]:
    end = 0
    while end < len(chunk):
        key, length = _HEAD.unpack_from(chunk, end)
        end += _HEAD.size + length
        yield key, chunk[end - length : end]
