"""MultiMap: keys that have any number of values, each at most once.

What a map promises holds for each pair of a key and a value: see `map.py`. On the servers a pair is
a key "key\\0digest of the value", so to add one costs the same however many there are.
"""

from __future__ import annotations

import hashlib
from typing import Any, Generic, TypeVar, Unpack

from folkmoot.core.errors import UsageError
from folkmoot.core.types import Duration
from folkmoot.core.usage_hints import instead
from folkmoot.primitives._mapped import Mapped
from folkmoot.primitives._options import ReadOptions, WriteOptions
from folkmoot.primitives._watch import BUFFER_EVENTS, Watch
from folkmoot.primitives.map_watch import MapChange

V = TypeVar("V")
_BETWEEN = "\0"


@instead(
    {
        "x[key]": "await m.get(key)",
        "x[key] =": "await m.put(key, value)",
        "in": "await m.contains(key, value)",
        "len": "await m.size()",
        "add": "await m.put(key, value)",
        "set": "await m.put(key, value)",
    }
)
class MultiMap(Mapped[V], Generic[V]):
    """A map from str to any number of V.

    Making one does no I/O. The values of a key come in an order that is the same for all, and means
    nothing. A value is found by a digest of its fields that are not at their default: a class may
    gain fields with a constant or empty default. After any other change older values are not found.

    Any operation may raise ResourceDeleted, ResourceTypeError and ClosedError (not applied), and,
    when the session is lost, SessionExpired (not applied) or OutcomeUnknown.
    """

    async def put(
        self,
        key: str,
        value: V,
        *,
        ttl: Duration | None = None,
        owned: bool = False,
        **options: Unpack[WriteOptions],
    ) -> bool:
        """Add a value to a key, for `ttl` or for ever; say whether it is new.

        With `owned`, it is removed when this client's session ends.
        """
        pair = self._pair(key, value)
        return await self._map.create(pair, value, ttl=ttl, owned=owned, **options) is not None

    async def remove(self, key: str, value: V, **options: Unpack[WriteOptions]) -> bool:
        """Remove a value from a key; say whether it was there."""
        return await self._map.delete(self._pair(key, value), **options) is not None

    async def delete(self, key: str, **options: Unpack[WriteOptions]) -> int:
        """Remove all values of a key; return how many.

        More than 1000 go in several entries: see `Map.delete_prefix`.
        """
        return await self._map.delete_prefix(_checked(key) + _BETWEEN, **options)

    async def clear(self, **options: Unpack[WriteOptions]) -> None:
        """Remove everything."""
        await self._map.clear(**options)

    async def get(self, key: str, **options: Unpack[ReadOptions]) -> list[V]:
        """Return the values of a key."""
        return await self._map.values(prefix=_checked(key) + _BETWEEN, **options)

    async def contains(self, key: str, value: V, **options: Unpack[ReadOptions]) -> bool:
        """Say whether a key has a value."""
        return await self._map.contains(self._pair(key, value), **options)

    async def keys(self, *, prefix: str = "", **options: Unpack[ReadOptions]) -> list[str]:
        """Return the keys with `prefix` that have a value, in order."""
        pairs = await self._map.keys(prefix=prefix, **options)
        return list(dict.fromkeys(pair.partition(_BETWEEN)[0] for pair in pairs))

    async def items(
        self, *, prefix: str = "", **options: Unpack[ReadOptions]
    ) -> dict[str, list[V]]:
        """Return the keys with `prefix`, each with its values, at one revision."""
        found: dict[str, list[V]] = {}
        for pair, value in await self._map.items(prefix=prefix, **options):
            found.setdefault(pair.partition(_BETWEEN)[0], []).append(value)
        return found

    async def size(self, **options: Unpack[ReadOptions]) -> int:
        """Return the number of values of all keys."""
        return await self._map.size(**options)

    async def describe(self, **options: Unpack[ReadOptions]) -> Any:
        """Return what an operator wants to know."""
        return await self._map.describe(**options)

    def watch(
        self, *, key: str | None = None, initial: bool = False, buffer: int = BUFFER_EVENTS
    ) -> Watch[MapChange[V]]:
        """Return a watch of all keys, or of one, to be entered with `async with`.

        It yields Changed for a value that was added, and Deleted: their `key` is the key, "\\0" and
        a digest of the value. Where some were missed, it yields Resync, with a dict by such keys.
        """
        prefix = None if key is None else _checked(key) + _BETWEEN
        return self._map.watch(prefix=prefix, initial=initial, buffer=buffer)

    def _pair(self, key: str, value: V) -> str:
        values = self._map._values  # noqa: SLF001 - of the same kit
        data = values.essence(values.encode(key, value))
        digest = hashlib.blake2b(data, digest_size=16).hexdigest()
        return f"{_checked(key)}{_BETWEEN}{digest}"


def _checked(key: str) -> str:
    """Return the key. Raises UsageError where it cannot be one."""
    if type(key) is not str or _BETWEEN in key:
        raise UsageError(f"key {key!r}: a text without '\\0' is needed")
    return key
