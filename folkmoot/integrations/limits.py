"""Storages for `limits`, and so for Flask-Limiter and slowapi.

Importing this module registers `folkmoot+shared://PATH`, `folkmoot://HOSTS`, `folkmoots://HOSTS`
and their `async+` forms. Without hosts, `folkmoot://` uses `FOLKMOOT_URL`.

The fixed window and the sliding window counter are supported, but not the moving window.
"""

# ruff: noqa: TID251 - `limits` defines its windows in Unix time

from __future__ import annotations

import hashlib
import math
import os
import time
from functools import partial
from typing import Any

import limits.aio.storage
import limits.storage
from limits.storage.base import TimestampedSlidingWindow

import folkmoot.sync
from folkmoot import Cluster, CounterMap, FolkmootError, ResourceDeleted, UsageError
from folkmoot.integrations._bridge import Bridge, name_prefix, unix_time
from folkmoot.integrations._url import find_url

_SCHEMES = ["folkmoot", "folkmoots", "folkmoot+shared"]
_KEY_LENGTH_MAX = 512
_FRESH_S = 0.1
"""The maximum number of seconds by which a reported reset time may be too late."""
_Window = tuple[int, float, int, float]


def _stored(key: str) -> str:
    """Return a valid map key. Keys often come from request headers, so they can be anything."""
    if len(key) <= _KEY_LENGTH_MAX and key.isprintable():
        return key
    return hashlib.sha256(key.encode(errors="surrogatepass")).hexdigest()


def _cluster_url(uri: str) -> str | None:
    """Translate a storage URI. `open()` would suggest URLs that `limits` does not accept."""
    own = uri.removeprefix("async+").removeprefix("folkmoot+")
    if own == "shared://" or own.startswith(("folkmoot:///", "folkmoot://.", "shared://shared:")):
        raise UsageError(
            f"storage_uri={uri!r}: write folkmoot+shared://PATH for a directory, or "
            "folkmoot://HOST:PORT for a cluster"
        )
    return find_url(None if own == "folkmoot://" else own, "storage_uri")


class _Counters(TimestampedSlidingWindow):
    """The settings and operations that both storages share."""

    def __init__(
        self,
        uri: str = "folkmoot://",
        wrap_exceptions: bool = False,
        *,
        timeout: float = 5,
        key_prefix: str = "limits",
        tls: str | os.PathLike[str] | None = "",
        token: str = "",
    ) -> None:
        super().__init__()
        self.wrap_exceptions = wrap_exceptions
        url = _cluster_url(uri)
        cluster = folkmoot.sync.open(url, tls=tls, token=token, require_url=True)
        self._bridge = Bridge(cluster, timeout)
        self._name = name_prefix("key_prefix", key_prefix) + "/counters"
        self._blocking = cluster.counter_map(self._name)
        self._is_local = self._bridge.cluster.is_embedded or str(url).startswith("shared://")
        self._written_at = -math.inf

    @property
    def base_exceptions(self) -> type[Exception]:
        """The errors that `wrap_exceptions=True` turns into `limits.errors.StorageError`."""
        return FolkmootError

    @property
    def storage(self) -> folkmoot.sync.Cluster:
        """The underlying client, as in the storages of `limits`. Flask-Limiter prints it."""
        return self._bridge.blocking

    def _map(self, cluster: Cluster) -> CounterMap:
        self._latest = cluster.counter_map(self._name)  # keeps the resource open between calls
        return self._latest

    def _begin_write(self, expiry: int) -> dict[str, Any]:
        """Note a write, and return the option that gives a new counter its expiry.

        A local directory gets a Unix time, because a TTL would pause while the directory is closed.
        A remote cluster gets a TTL, because its clock may differ from this host's.
        """
        self._written_at = time.monotonic()
        return {"expires_at": unix_time() + expiry} if self._is_local else {"ttl": expiry}

    async def _add(self, key: str, expiry: int, amount: int, cluster: Cluster) -> int:
        counters = self._map(cluster)
        return await counters.add(_stored(key), amount, **self._begin_write(expiry))

    async def _get(self, key: str, cluster: Cluster) -> int:
        return await self._map(cluster).get(_stored(key), 0)

    async def _reset_time(self, key: str, cluster: Cluster) -> float:
        counters = self._map(cluster)
        if time.monotonic() - self._written_at > _FRESH_S:
            # TTLs are reported as of the latest write, so refresh them with a no-op write.
            await counters.delete("\0")
        entry = await counters.entry(_stored(key))
        return time.time() + (0 if entry is None else entry.ttl or 0)

    async def _delete(self, keys: tuple[str, ...], cluster: Cluster) -> None:
        await self._map(cluster).delete_many([*map(_stored, keys)])

    async def _delete_all(self, cluster: Cluster) -> int:
        return await self._map(cluster).delete_prefix("")

    async def _window(self, key: str, expiry: int, now: float, cluster: Cluster) -> _Window:
        keys = [*map(_stored, self.sliding_window_keys(key, expiry, now))]
        counts = await self._map(cluster).get_many(keys)
        previous, current = (counts.get(one, 0) for one in keys)
        left_s = max((now // expiry + 1) * expiry - time.time(), 0.0)
        return previous, left_s if previous else 0.0, current, left_s + expiry

    async def _acquire(
        self, key: str, limit: int, expiry: int, amount: int, cluster: Cluster
    ) -> bool:
        now = time.time()
        previous, left_s, current, _ = await self._window(key, expiry, now, cluster)
        allowed = limit - math.floor(previous * left_s / expiry)
        if current + amount > allowed:
            return False
        add = partial(self._add, self.sliding_window_keys(key, expiry, now)[1], 2 * expiry)
        if await add(amount, cluster) <= allowed:
            return True
        await add(-amount, cluster)  # a concurrent hit took the last place
        return False


class Storage(_Counters, limits.storage.Storage, limits.storage.SlidingWindowCounterSupport):
    """A blocking storage. It connects on first use, and again in each forked worker.

    Its options are `timeout` (5 seconds for each call), `key_prefix` (counters are in the resource
    `limits/counters` by default), and the `tls` and `token` of `folkmoot.open()`.
    """

    STORAGE_SCHEME = _SCHEMES

    def incr(self, key: str, expiry: int, amount: int = 1) -> int:
        """Add to a counter and return its value. A new counter lasts `expiry` seconds."""
        bridge = self._bridge
        if bridge.can_bypass:  # saves two thread switches
            options = self._begin_write(expiry)
            try:
                return self._blocking.add(_stored(key), amount, timeout=bridge.timeout_s, **options)
            except ResourceDeleted:
                self._blocking = bridge.blocking.counter_map(self._name)
        return bridge.run(partial(self._add, key, expiry, amount))

    def get(self, key: str) -> int:
        """Return a counter's value, or 0."""
        return self._bridge.run(partial(self._get, key))

    def get_expiry(self, key: str) -> float:
        """Return the Unix time at which a counter expires."""
        return self._bridge.run(partial(self._reset_time, key))

    def check(self) -> bool:
        """Return whether the cluster responds within the timeout."""
        try:
            self._bridge.run(partial(self._get, "check"))
        except FolkmootError:
            return False
        return True

    def reset(self) -> int:
        """Delete all counters, and return their number."""
        return self._bridge.run(self._delete_all)

    def clear(self, key: str) -> None:
        """Delete a counter."""
        self._bridge.run(partial(self._delete, (key,)))

    def acquire_sliding_window_entry(
        self, key: str, limit: int, expiry: int, amount: int = 1
    ) -> bool:
        """Count a hit if the sliding window has room for it, and return whether it had."""
        return self._bridge.run(partial(self._acquire, key, limit, expiry, amount))

    def get_sliding_window(self, key: str, expiry: int) -> _Window:
        """Return the count and TTL of the previous window, then those of the current one."""
        return self._bridge.run(partial(self._window, key, expiry, time.time()))

    def clear_sliding_window(self, key: str, expiry: int) -> None:
        """Delete both counters of a sliding window."""
        keys = self.sliding_window_keys(key, expiry, time.time())
        self._bridge.run(partial(self._delete, keys))


class AsyncStorage(
    _Counters, limits.aio.storage.Storage, limits.aio.storage.SlidingWindowCounterSupport
):
    """The async form of `Storage`. Any number of asyncio loops can share it."""

    STORAGE_SCHEME = [f"async+{scheme}" for scheme in _SCHEMES]  # noqa: RUF012 - as inherited

    async def incr(self, key: str, expiry: int, amount: int = 1) -> int:
        """Add to a counter and return its value. A new counter lasts `expiry` seconds."""
        return await self._bridge.call(partial(self._add, key, expiry, amount))

    async def get(self, key: str) -> int:
        """Return a counter's value, or 0."""
        return await self._bridge.call(partial(self._get, key))

    async def get_expiry(self, key: str) -> float:
        """Return the Unix time at which a counter expires."""
        return await self._bridge.call(partial(self._reset_time, key))

    async def check(self) -> bool:
        """Return whether the cluster responds within the timeout."""
        try:
            await self._bridge.call(partial(self._get, "check"))
        except FolkmootError:
            return False
        return True

    async def reset(self) -> int:
        """Delete all counters, and return their number."""
        return await self._bridge.call(self._delete_all)

    async def clear(self, key: str) -> None:
        """Delete a counter."""
        await self._bridge.call(partial(self._delete, (key,)))

    async def acquire_sliding_window_entry(
        self, key: str, limit: int, expiry: int, amount: int = 1
    ) -> bool:
        """Count a hit if the sliding window has room for it, and return whether it had."""
        return await self._bridge.call(partial(self._acquire, key, limit, expiry, amount))

    async def get_sliding_window(self, key: str, expiry: int) -> _Window:
        """Return the count and TTL of the previous window, then those of the current one."""
        return await self._bridge.call(partial(self._window, key, expiry, time.time()))

    async def clear_sliding_window(self, key: str, expiry: int) -> None:
        """Delete both counters of a sliding window."""
        keys = self.sliding_window_keys(key, expiry, time.time())
        await self._bridge.call(partial(self._delete, keys))
