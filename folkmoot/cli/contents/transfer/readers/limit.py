"""Refuses a value that is far too large to store, before a parser has spent much on it.

Parsing takes up to 30 times the memory of the text. The exact size is checked later, when the value
has been encoded, so the readers only estimate it from below.
"""

from __future__ import annotations

import sys
from collections.abc import Callable

import attrs

SMALL_BYTES = 1 << 20
"""A value with a lower estimate is cheap to parse, so the cluster is not asked for its limit."""
_MARGIN = 2
"""Allows for Base64, tags and escapes, which make an estimate higher than the stored size."""


@attrs.define
class ValueLimit:
    """The cluster's `limits.value_bytes_max`."""

    ask: Callable[[], int] = lambda: sys.maxsize
    """Returns the limit. It is called at most once."""
    splits_lists: bool = False
    """Whether each item of a key's list is a value, as in a multimap."""
    _bytes_max: int = 0

    @property
    def bytes_max(self) -> int:
        """The size limit for a stored value."""
        self._bytes_max = self._bytes_max or self.ask()
        return self._bytes_max

    def is_exceeded(self, estimate_bytes: int) -> bool:
        """Return whether a value of about this size is certainly too large."""
        return estimate_bytes > SMALL_BYTES and estimate_bytes > _MARGIN * self.bytes_max

    @property
    def problem(self) -> str:
        """The error message for such a value."""
        return (
            f"the value far exceeds limits.value_bytes_max ({self.bytes_max} bytes): each "
            "top-level key is one value, so split it into several keys"
        )
