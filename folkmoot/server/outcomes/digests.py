"""Digests of custom resources, which show whether a replay has reached the same state.

Pure: no I/O, no clock, no randomness.

A digest has up to two CRC-32 values. The first covers a summary: `stored_bytes`, the numbers of
items and deadlines, and `remainder()`. The second covers `snapshot()` and the deadlines. It is left
out for a large resource, because computing it would stall the server.
"""

from __future__ import annotations

from zlib import crc32

from folkmoot.core.protocol.codec import pack
from folkmoot.core.replica.maintenance.state_comparison import STATE_BYTES_MAX
from folkmoot.core.state.multiplexer import Multiplexer
from folkmoot.core.state.resources.resource import Resource

ITEMS_MAX = 10_000
"""A resource with more retained items or deadlines is compared by its summary only."""
ABSENT = bytes(8)
"""The digest of a resource that does not exist."""


def digest_of(state: Multiplexer, resource: Resource | None) -> bytes:
    """Return a resource's digest. It ends early, or is empty, if the machine fails."""
    if resource is None:
        return ABSENT
    digest = b""
    if resource.fault is not None:
        return digest
    try:
        counts = len(resource.owned or ()), state.deadlines.count(resource.id)
        remainder = resource.pack_state("remainder") if resource.by_entries else None
        digest = crc32(pack([resource.hooks.stored_bytes, counts, remainder])).to_bytes(4)
        if max(counts) <= ITEMS_MAX and _is_small(resource):
            deadlines = pack(state.deadlines.of(resource.id))
            digest += crc32(deadlines, crc32(resource.pack_state("snapshot"))).to_bytes(4)
    except KeyboardInterrupt:
        raise
    except BaseException:  # noqa: BLE001 - compaction handles a machine that cannot be saved
        return digest
    return digest


def agree(first: bytes, second: bytes) -> bool:
    """Return whether two digests are equal in the parts that both have."""
    return first.startswith(second) or second.startswith(first)


def _is_small(resource: Resource) -> bool:
    size_bytes = resource.hooks.snapshot_bytes
    if size_bytes is None:  # the default with entry retention, where items are usually counted
        is_counted = resource.by_entries and resource.owned is not None
        return is_counted and resource.hooks.stored_bytes <= STATE_BYTES_MAX
    return size_bytes <= STATE_BYTES_MAX
