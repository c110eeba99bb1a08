"""The immutable results and events of a map, and the validation of keys.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from enum import Enum
from typing import Any, Generic, Literal, TypeVar

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.diagnostics.limit_advice import size_allowed
from folkmoot.core.errors import TooLarge, UsageError
from folkmoot.core.public_names import publish
from folkmoot.primitives.watching.subscription_table import KEY, PREFIX, PREFIX_LENGTH_MAX, Filter

V = TypeVar("V")


@lazy_attrs.frozen
class Entry(Generic[V]):
    """A value with its version and TTL."""

    value: V
    version: int
    """The revision at which the value was last set."""
    ttl: float | None
    """Seconds until the value expires, or `None` for never.

    A `ttl=` counts down in log time, which pauses while the cluster has no leader.
    """


@lazy_attrs.frozen
class MapSnapshot(Generic[V]):
    """A range of a map at a single revision, in key order."""

    items: dict[str, V]
    revision: int


@lazy_attrs.frozen
class MapPage(Generic[V]):
    """One page of a map at a single revision, in key order."""

    items: dict[str, V]
    revision: int
    next: str | None
    """The `start` of the next page, or `None` if this is the last."""


@lazy_attrs.frozen
class MapDescription:
    """The size and watchers of a map."""

    size: int
    expiring: int
    """Number of keys with a TTL."""
    watchers: int
    watched_by: tuple[tuple[int, str, int], ...]
    """`(session ID, client name, number of watched keys and prefixes)` for up to 1,000 sessions."""


@lazy_attrs.frozen
class Changed(Generic[V]):
    """A key was set, possibly to the value that it already had.

    `old` is `None` both for a new key and for one whose value was `None`.
    """

    key: str
    value: V
    old: V | None
    """The previous value, or `None` if the key is new."""
    revision: int
    """The revision of the change, which is also the key's new version."""


@lazy_attrs.frozen
class Deleted(Generic[V]):
    """A key was deleted."""

    key: str
    old: V
    reason: Literal["removed", "expired", "left"]
    """`"removed"` by a client, `"expired"`, or `"left"` if the owning session or lease ended."""
    revision: int


def plain_key(key: Any) -> Any:
    """Return an enum member's string value, and any other key unchanged.

    A member that is itself a `str` is unchanged too. Raises UsageError if any other member's value
    is not a string.
    """
    if not isinstance(key, Enum) or isinstance(key, str):
        return key
    if not isinstance(key.value, str):
        raise UsageError(f"key {key!r}: keys are str, so use an enum with string values")
    return key.value


@lazy_attrs.frozen
class Range:
    """A selection of keys: those with `prefix`, from `start` (inclusive) to `stop` (exclusive)."""

    prefix: str = attrs.field(default="", converter=plain_key)
    start: str = attrs.field(default="", converter=plain_key)
    stop: str | None = attrs.field(default=None, converter=plain_key)

    @classmethod
    def of_key(cls, key: str) -> Range:
        """Return the range that contains only `key`."""
        return cls(key, key, key + "\0")

    def __contains__(self, key: str) -> bool:
        below = self.stop is None or key < self.stop
        return below and key >= self.start and key.startswith(self.prefix)

    def narrow(self, items: dict[str, V]) -> dict[str, V]:
        """Return the selected items among those that a server has found within the bounds.

        That is all of them, unless a subclass excludes more keys than the bounds do.
        """
        return items

    def filter(self) -> Filter:
        """Return a key or prefix filter that covers the range. It may match other keys too."""
        if self == Range.of_key(self.start):
            return KEY, self.start
        return PREFIX, self.prefix[:PREFIX_LENGTH_MAX]


def check_key(key: object, bytes_max: int, where: str) -> None:
    """Raise UsageError if a key is not a string, or TooLarge if it exceeds `bytes_max`."""
    if not isinstance(key, str):
        raise UsageError(f"{where}: key {key!r} is of type {type(key).__name__}: keys are str")
    size_bytes = len(key.encode(errors="replace"))
    if size_bytes > bytes_max:
        raise TooLarge(
            f"{where}: key {key[:20]!r}... has {size_bytes} bytes; "
            + size_allowed("key_bytes_max", bytes_max)
        )


publish(globals())
