"""Value: a single versioned value, with an optional TTL and watches.

The value is stored in a map under the key "", so the guarantees in `maps/map.py` apply.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Generic, TypeVar, Unpack

from folkmoot.core.diagnostics.usage_hints import answers_guesses
from folkmoot.core.public_names import publish
from folkmoot.core.types import Duration
from folkmoot.primitives.base.direct_marks import direct, direct_if
from folkmoot.primitives.base.options import OMITTED, Fence, ReadOptions, Timestamp, WriteOptions
from folkmoot.primitives.grants.lease import Lease
from folkmoot.primitives.maps._mapped import Mapped
from folkmoot.primitives.maps.map import _UNSET, _Unset
from folkmoot.primitives.maps.map_types import Entry
from folkmoot.primitives.maps.map_updates import MODIFY_ATTEMPTS, Deletion
from folkmoot.primitives.maps.map_watch import MapChange
from folkmoot.primitives.maps.views import ValueView
from folkmoot.primitives.watching.callbacks import Watchable
from folkmoot.primitives.watching.watch import Watch

V = TypeVar("V")


@answers_guesses
class Value(Mapped[V], Watchable, Generic[V]):
    """A single versioned value with an optional TTL. Create one with `cluster.value(name)`."""

    @direct
    async def get(self, **options: Unpack[ReadOptions]) -> V | None:
        """Return the value, or `None` if it is unset.

        Raises:
            DecodeError: The stored value cannot be decoded.
        """
        return await self._map.get("", **options)

    @direct
    async def entry(self, **options: Unpack[ReadOptions]) -> Entry[V] | None:
        """Return the value with its version and TTL, or `None` if it is unset.

        Raises:
            DecodeError: The stored value cannot be decoded.
        """
        return await self._map.entry("", **options)

    @direct_if("lease is None")
    async def set(
        self,
        value: V,
        *,
        ttl: Duration | None = None,
        expires_at: Timestamp | None = None,
        if_version: int = OMITTED,
        owned: bool = False,
        lease: Lease | None = None,
        **options: Unpack[WriteOptions],
    ) -> int:
        """Set the value.

        Args:
            value: The new value.
            ttl: Seconds until the value expires. `None` means never.
            expires_at: Expire at this Unix time or aware datetime instead. Downtime counts.
            if_version: Write only if this is the current version. 0 requires the value to be unset.
            owned: Delete the value when this client's session ends.
            lease: Delete the value when this lease ends.
            **options: Write options: `fence` and `timeout`.

        Returns:
            The revision of the change, which is the new version.

        Raises:
            ConditionFailed: `if_version` does not match, or `owned` or `lease` is given and another
                session or lease owns the value.
        """
        return await self._map.set(
            "",
            value,
            ttl=ttl,
            expires_at=expires_at,
            if_version=if_version,
            owned=owned,
            lease=lease,
            **options,
        )

    @direct
    async def get_and_set(
        self,
        value: V,
        *,
        ttl: Duration | None = None,
        expires_at: Timestamp | None = None,
        **options: Unpack[WriteOptions],
    ) -> V | None:
        """Swap the value atomically.

        Args:
            value: The new value.
            ttl: Seconds until the value expires. `None` means never.
            expires_at: Expire at this Unix time or aware datetime instead. Downtime counts.
            **options: Write options: `fence` and `timeout`.

        Returns:
            The previous value, or `None` if it was unset.
        """
        return await self._map.get_and_set("", value, ttl=ttl, expires_at=expires_at, **options)

    @direct_if('options.get("lease") is None')
    async def create(self, value: V, **options: Unpack[WriteOptions]) -> bool:
        """Set the value only if it is unset.

        Args:
            value: The new value.
            **options: Write options: `fence` and `timeout`.

        Returns:
            Whether the value was written.
        """
        return await self._map.create("", value, **options) is not None

    @direct
    async def replace(self, value: V, *, if_value: V, **options: Unpack[WriteOptions]) -> bool:
        """Compare and swap the value. See `Codec` for how values are compared.

        Args:
            value: The new value.
            if_value: The expected current value.
            **options: Write options: `fence` and `timeout`.

        Returns:
            Whether the value was written.
        """
        return await self._map.replace("", value, if_value=if_value, **options) is not None

    async def modify(
        self,
        function: Callable[[V | None], V | Deletion],
        *,
        ttl: Duration | None = None,
        expires_at: Timestamp | None = None,
        attempts: int = MODIFY_ATTEMPTS,
        fence: Fence | None = None,
        timeout: Duration | None = None,
        keep_unknown: bool = OMITTED,
    ) -> V | None:
        """Update the value with a function, retrying on conflict. See `Map.modify()`.

        Args:
            function: Takes the current value or `None`, and returns the new value or `DELETE`.
            ttl: Seconds from this write until the value expires. `None` keeps the current expiry.
            expires_at: Expire at this Unix time or aware datetime instead. Downtime counts.
            attempts: Maximum number of attempts.
            fence: A grant that must still be held when the write is applied.
            timeout: Seconds allowed for all attempts. `None` means no limit.
            keep_unknown: `False` drops the stored fields that the value's class does not declare.

        Returns:
            The new value, or `None` if it was deleted.

        Raises:
            ConditionFailed: Every attempt conflicted with another writer.
        """
        return await self._map.modify(
            "",
            function,
            ttl=ttl,
            expires_at=expires_at,
            attempts=attempts,
            fence=fence,
            timeout=timeout,
            keep_unknown=keep_unknown,
        )

    @direct
    async def delete(
        self,
        *,
        if_version: int = OMITTED,
        if_value: V | _Unset = _UNSET,
        **options: Unpack[WriteOptions],
    ) -> bool:
        """Delete the value.

        Args:
            if_version: Raise `ConditionFailed` unless the value has this version.
            if_value: Delete it only if it currently equals this.
            **options: Write options: `fence` and `timeout`.

        Returns:
            Whether it was deleted.
        """
        revision = await self._map.delete("", if_version=if_version, if_value=if_value, **options)
        return revision is not None

    async def wait_for(self, *, equals: V | _Unset = _UNSET, timeout: Duration | None = None) -> V:
        """Wait until the value is set, or equals a given one. See `Map.wait_for()`.

        Args:
            equals: The value to wait for. By default, any value will do.
            timeout: Seconds to wait. `None` means no limit.

        Returns:
            The matching value.

        Raises:
            OperationTimeout: The timeout expired.
        """
        return await self._map.wait_for("", equals=equals, timeout=timeout)

    def watch(
        self, *, initial: bool = False, buffer: int | None = None, follow: bool = False
    ) -> Watch[MapChange[V]]:
        """Watch the value.

        Args:
            initial: Start with a `Resync` that contains the current state.
            buffer: Maximum number of unread events. `None` allows 64 MiB. A reader that falls
                further behind gets a `Resync`.
            follow: If the resource is deleted, wait for a new one and continue with a `Resync`.

        Returns:
            An async context manager and iterator of `Changed` and `Deleted` events with an empty
            `key`. A `Resync` replaces missed events; its snapshot is `{"": value}`, or `{}` if the
            value is unset.
        """
        return self._map.watch(key="", initial=initial, buffer=buffer, follow=follow)

    def cached(
        self, *, max_bytes: int | None = None, timeout: Duration | None = None, follow: bool = False
    ) -> ValueView[V]:
        """Keep a live local copy of the value, which is read without I/O.

        Args:
            max_bytes: The size limit of the copy. `None` means no limit. Beyond it, loading and
                reading raise `LimitExceeded`.
            timeout: Seconds allowed for the initial load. `None` uses `client.operation_timeout_s`.
            follow: If the resource is deleted, keep the last contents until a new one exists.

        Returns:
            A read-only view to use in an `async with` block.
        """
        return ValueView(self.watch(follow=follow), max_bytes, timeout)


publish(globals())
