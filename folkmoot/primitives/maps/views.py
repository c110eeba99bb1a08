"""Live local views, returned by `cached()`."""

from __future__ import annotations

from collections.abc import Generator
from functools import partial
from typing import Any, Self, TypeVar

from folkmoot.core.diagnostics.usage_hints import refuses_with
from folkmoot.core.public_names import publish
from folkmoot.core.types import Duration
from folkmoot.primitives.maps.view_contents import Contents, MapContents, SetContents, ValueContents
from folkmoot.primitives.maps.view_follower import Follower
from folkmoot.primitives.watching.watch import Watch

V = TypeVar("V")

VIEW_BYTES = 64 << 20


@refuses_with("async with resource.cached() as view:")
class View(Contents):
    """A local copy that follows the cluster. Await it or enter it with `async with` to load it."""

    def __init__(self, watch: Watch[Any], max_bytes: int, timeout: Duration | None) -> None:
        self._follower = Follower(watch, max_bytes, timeout)
        self._state = self._follower.state

    @property
    def is_stale(self) -> bool:
        """Whether updates are interrupted. Reads then return the last known contents."""
        return self._follower.is_stale

    @property
    def error(self) -> Exception | None:
        """The error that prevents updates, if any. A lost connection is not an error."""
        return self._follower.error

    async def wait_for(
        self, revision: int | None = None, *, timeout: Duration | None = None
    ) -> None:
        """Wait until the view includes every write up to a revision.

        Args:
            revision: The revision of a write to any resource. `None` means the latest.
            timeout: Seconds to wait. `None` uses `client.operation_timeout_s`.

        Raises:
            OperationTimeout: The timeout expired.
            LimitExceeded: The contents have outgrown `max_bytes`.
        """
        await self._follower.wait_for(revision, timeout)

    def close(self) -> None:
        """Unsubscribe and free the contents. Later reads raise `ClosedError`. Idempotent."""
        self._follower.close()
        self._state = self._follower.state

    def __await__(self) -> Generator[Any, None, Self]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Self:
        await self._follower.open(partial(setattr, self, "_state"))
        return self

    async def __aexit__(self, *error: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return repr(self._follower)


class MapView(View, MapContents[V]):
    """A live, read-only `Mapping` of a map or registry. Any thread can read it, without I/O.

    `max_bytes` (64 MiB by default) counts keys, encoded values and 250 bytes per entry. Decoded
    objects are extra, and a reload briefly holds two copies. Each burst of changes costs one small
    read and a shallow copy of the view's dict.

    Scalars, tuples and frozen classes of them are decoded once. Mutable values, such as dicts, are
    copied or decoded on every read. All this also applies to the views of sets and values.

    One look-up, iteration, `items()` or `values()` sees one revision. Separate look-ups may not.
    `dict(view)` makes one look-up per key, so in a thread it can mix revisions, and raises
    `KeyError` if a key is deleted meanwhile. To read related keys together, use `view.snapshot()`
    or `dict(view.snapshot())`. Separate views advance independently.
    """


class SetView(View, SetContents):
    """A live, read-only set. Any thread can read it, without I/O."""


class ValueView(View, ValueContents[V]):
    """A live, read-only value. Any thread can read it, without I/O."""


publish(globals())
