"""Options that many operations of many primitives have, in the same words."""

from __future__ import annotations

from typing import TypedDict

from folkmoot.core.client.resource import Fence as Fence
from folkmoot.core.errors import UsageError
from folkmoot.core.types import Consistency, Duration, seconds


class ReadOptions(TypedDict, total=False):
    """Options of a read, which changes nothing, whatever it raises."""

    consistency: Consistency | str
    """What it promises: "linearizable" (the default), "lease" or "sequential"."""
    at_least: int
    """A revision, perhaps from another process: the answer is not older."""
    timeout: Duration | None
    """How long the caller will wait; then OperationTimeout. None: for as long as it takes."""


class WriteOptions(TypedDict, total=False):
    """Options of a write."""

    fence: Fence | None
    """A grant: the write is refused with Fenced once that has ended."""
    timeout: Duration | None
    """How long the caller will wait: then OperationTimeout (it was not applied) or OutcomeUnknown
    (it may have been). None: for as long as the session lives."""


def time_to_live(ttl: Duration | None) -> int:
    """Return a time to live as machines take it: in milliseconds, 0 for ever."""
    if ttl is None:
        return 0
    milliseconds = seconds(ttl, "ttl") * 1000
    if milliseconds == 0:
        raise UsageError(f"ttl={ttl!r}: seconds above zero are needed, or None")
    return max(1, round(milliseconds))
