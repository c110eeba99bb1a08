"""Options that many operations of many primitives have, in the same words."""

from __future__ import annotations

from typing import TypedDict

from folkmoot.core.client.resource import Fence as Fence
from folkmoot.core.errors import UsageError
from folkmoot.core.types import Consistency, Duration, seconds


class ReadOptions(TypedDict, total=False):
    """Keyword arguments that every read accepts."""

    consistency: Consistency | str
    """One of `"linearizable"` (the default), `"lease"` and `"sequential"`."""
    at_least: int
    """The oldest revision that the result may reflect. It can come from another process."""
    timeout: Duration | None
    """Seconds to wait before raising `OperationTimeout`. By default there is no limit."""


class WriteOptions(TypedDict, total=False):
    """Keyword arguments that writes accept."""

    fence: Fence | None
    """A grant that must still be held. Otherwise the write raises `Fenced`."""
    timeout: Duration | None
    """Seconds to wait before raising `OperationTimeout` (not applied) or `OutcomeUnknown` (possibly
    applied). By default the call waits for as long as the session lasts.
    """


def time_to_live(ttl: Duration | None) -> int:
    """Return a time to live as machines take it: in milliseconds, 0 for ever."""
    if ttl is None:
        return 0
    milliseconds = seconds(ttl, "ttl") * 1000
    if milliseconds == 0:
        raise UsageError(f"ttl={ttl!r}: seconds above zero are needed, or None")
    return max(1, round(milliseconds))
