"""How far a member has applied its log, which a later start must be able to repeat.

Pure: no I/O, no clock, no randomness. `server/storage/metadata/applied_file.py` stores it.
"""

from __future__ import annotations

from typing import NamedTuple


class AppliedRecord(NamedTuple):
    """The log is committed up to `last_index`, and machines failed there only at `faults`."""

    last_index: int = 0
    term: int = 0
    """The term of `last_index`. The record is void if the log, such as an old copy, lacks it."""
    faults: tuple[tuple[int, int], ...] = ()
    """The log index and resource ID of each failure."""
