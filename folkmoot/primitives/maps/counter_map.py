"""CounterMap: many counters under one name, one per key.

Each successful `add` is applied exactly once. The guarantees in `map.py` also apply.

The state machine is in `counter_map_machine.py`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Unpack

from folkmoot.client.first_call import (
    checks_sizes,
)
from folkmoot.core.errors import UsageError
from folkmoot.core.public_names import publish
from folkmoot.core.types import Duration, integer
from folkmoot.primitives.base.direct_marks import direct
from folkmoot.primitives.base.options import Timestamp, WriteOptions, time_to_live
from folkmoot.primitives.maps.counter_map_machine import CounterMapMachine
from folkmoot.primitives.maps.map import Map

if TYPE_CHECKING:
    from folkmoot.client.client import ResourceHandle


class CounterMap(Map[int]):
    """A map of atomic integer counters. Create one with `cluster.counter_map(name)`."""

    def __init__(self, resource: ResourceHandle) -> None:
        super().__init__(resource, int)

    @direct
    @checks_sizes
    async def add(
        self,
        key: str,
        n: int = 1,
        *,
        ttl: Duration | None = None,
        expires_at: Timestamp | None = None,
        ensure_expiry: bool = False,
        **options: Unpack[WriteOptions],
    ) -> int:
        """Add to a counter atomically. An existing counter keeps its TTL.

        Watchers receive `Changed`.

        Args:
            key: The counter's key. A missing counter starts at 0.
            n: The amount to add, which can be negative.
            ttl: Seconds until the counter expires, unless it has an expiry. `None` sets none.
            expires_at: Expire at this Unix time or aware datetime instead. Downtime counts.
            ensure_expiry: Only checks that `ttl` or `expires_at` is given.
            **options: Write options: `fence` and `timeout`.

        Returns:
            The new value.

        Raises:
            UsageError: `ensure_expiry` is set without `ttl` or `expires_at`.
        """
        args = self._key(key), integer(n, "n")
        if ttl_ms := time_to_live(ttl, expires_at):
            command = CounterMapMachine.folkmoot_add_ensuring_expiry
            call = self._write(command, *args, ttl_ms, **options)
        elif ensure_expiry:
            raise UsageError(
                f"add({key!r}, ensure_expiry=True) has no expiry to set: pass ttl= or expires_at="
            )
        else:
            call = self._write(CounterMapMachine.add, *args, **options)
        value, revision = await call
        self._note_revision(revision)
        return value


publish(globals())
