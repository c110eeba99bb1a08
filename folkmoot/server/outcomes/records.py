"""The contents of the file `outcomes`.

Pure: no I/O, no clock, no randomness.

The header has the data directory's ID, the fingerprint of each custom type, and the differences
that the latest start reported. The records follow, each an `Outcome`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from folkmoot.core.state.apply_results import Applied

CHECKSUM = slice(4, 8)
"""The position of a batch's checksum in its bytes."""

Rejections = Sequence[tuple[int, str]]
"""The log index and error code of each rejected command."""
Faults = Sequence[tuple[int, int]]
"""The log index and resource ID of each failure that broke a resource."""
Digests = Sequence[tuple[int, bytes]]
"""Resource IDs, each with the digest of that resource after a batch."""
Outcome = tuple[int, bytes, Rejections, Faults, Digests]
"""One record. It starts with the last index and the checksum of its batch.

A batch can have a second record, which differs only in its digests.
"""


class Difference(NamedTuple):
    """A difference that a replay reported, but was not refused for."""

    entry: int
    """The log index at which it was noticed."""
    name: str
    """The resource's name."""
    text: str


def rejections_in(applied: Applied, first_index: int) -> Rejections:
    """Return a batch's rejections, without the cached errors of commands from earlier batches."""
    return [
        (index, error[1])
        for results in applied.results
        for error in results.errors or ()
        if (index := results.index + 1 - len(results.values) + error[0]) >= first_index
    ]


def faults_in(applied: Applied) -> Faults:
    """Return a batch's faults."""
    return [(one.fault.index, one.fault.resource_id) for one in applied.failed]
