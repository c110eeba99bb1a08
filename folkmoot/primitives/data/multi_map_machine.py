"""The multimap's state machine: a map with one stored key for each pair of key and value.

Pure: no I/O, no clock, no randomness. The proxy, in `multi_map.py`, builds the stored keys.

The state, commands, events and invariants come from `maps/map_machine.py`. The only addition is the
query `distinct_keys`.
"""

from __future__ import annotations

from folkmoot.core.state.machine import QueryContext, query
from folkmoot.primitives.maps.map_machine import PAGE_BYTES_MAX, PAGE_KEYS_MAX, MapMachine


class MultiMapMachine(MapMachine):
    """A map whose stored keys consist of a key, a NUL character and the digest of a value."""

    type_name = "multi_map"
    can_be_tried = True
    is_proven = True

    @query
    def distinct_keys(
        self, context: QueryContext, prefix: str, start: str
    ) -> tuple[list[str], str | None]:
        """Return a page of keys, skipping over their values, and the next page's start."""
        keys: list[str] = []
        start, size_bytes = max(start, prefix), 0
        while (pair := next(self._keys.walk(start), None)) is not None and pair.startswith(prefix):
            if len(keys) >= PAGE_KEYS_MAX or size_bytes > PAGE_BYTES_MAX:
                return keys, start
            key = pair.partition("\0")[0]
            keys.append(key)
            size_bytes += len(key)
            start = key + "\1"
        return keys, None
