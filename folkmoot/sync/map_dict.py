"""`Map.as_dict()`: a blocking map behind the interface of `dict`."""

from __future__ import annotations

from collections.abc import ItemsView, Iterator, MutableMapping, ValuesView
from enum import Enum
from typing import Any, Protocol, TypeGuard, TypeVar, overload

from folkmoot.primitives.maps.map_types import MapSnapshot

V = TypeVar("V")
D = TypeVar("D")

_ABSENT: Any = object()


class _Map(Protocol[V]):
    """The part of the generated `Map` that is needed here. That module imports this one."""

    def get(self, key: str, default: V) -> V: ...
    def contains(self, key: str) -> bool: ...
    def size(self) -> int: ...
    def keys(self, *, limit: int | None = None) -> list[str]: ...
    def snapshot(self) -> MapSnapshot[V]: ...
    def set(self, key: str, value: V) -> int: ...
    def create(self, key: str, value: V) -> int | None: ...
    def set_many(self, values: dict[str, V]) -> int: ...
    def pop(self, key: str, default: V) -> V: ...
    def delete(self, key: str) -> int | None: ...
    def clear(self) -> int: ...


class MapDict(MutableMapping[str, V]):
    """A map as a `MutableMapping`. Create one with `cluster.map(name).as_dict()`.

    Every operation goes to the cluster and is atomic. Iteration is in key order, over a single
    revision. Values are copies, so changing one in place does not store it.
    """

    def __init__(self, source: _Map[V]) -> None:
        self._map = source

    def __getitem__(self, key: str) -> V:
        value = self._map.get(key, _ABSENT) if _is_key(key) else _ABSENT
        if value is _ABSENT:
            raise KeyError(key)
        return value

    def __setitem__(self, key: str, value: V) -> None:
        self._map.set(key, value)

    def __delitem__(self, key: str) -> None:
        if not _is_key(key) or self._map.delete(key) is None:
            raise KeyError(key)

    def __contains__(self, key: object) -> bool:
        return _is_key(key) and self._map.contains(key)

    def __iter__(self) -> Iterator[str]:
        return iter(self._map.keys())

    def __len__(self) -> int:
        return self._map.size()

    @overload
    def get(self, key: str, default: None = None) -> V | None: ...
    @overload
    def get(self, key: str, default: V) -> V: ...
    @overload
    def get(self, key: str, default: D) -> V | D: ...
    def get(self, key: str, default: Any = None) -> Any:
        """Return a key's value, or `default` if the key is absent.

        Args:
            key: The key.
            default: The result if the key is absent.
        """
        return self._map.get(key, default) if _is_key(key) else default

    def copy(self) -> dict[str, V]:
        """Return the contents at a single revision. `dict(d)` would read each key separately."""
        return self._map.snapshot().items

    def items(self) -> ItemsView[str, V]:
        """Return a live view of the items. Each iteration reads a single revision."""
        return _Items(self)

    def values(self) -> ValuesView[V]:
        """Return a live view of the values. Each iteration reads a single revision."""
        return _Values(self)

    @overload
    def setdefault(self: MapDict[D | None], key: str, default: None = None) -> D | None: ...
    @overload
    def setdefault(self, key: str, default: V) -> V: ...
    def setdefault(self, key: str, default: Any = None) -> Any:
        """Return a key's value, after creating the key if it is absent.

        Args:
            key: The key.
            default: The value for a new key. Of concurrent callers, only one stores its default.
        """
        while (value := self._map.get(key, _ABSENT)) is _ABSENT:
            if self._map.create(key, default) is not None:
                return default
        return value

    @overload
    def pop(self, key: str) -> V: ...
    @overload
    def pop(self, key: str, default: V) -> V: ...
    @overload
    def pop(self, key: str, default: D) -> V | D: ...
    def pop(self, key: str, default: object = _ABSENT) -> object:
        """Remove a key and return its value. Of concurrent callers, only one gets it.

        Args:
            key: The key.
            default: The result if the key is absent.

        Raises:
            KeyError: The key is absent, and there is no default.
        """
        value = self._map.pop(key, _ABSENT) if _is_key(key) else _ABSENT
        if value is _ABSENT and default is _ABSENT:
            raise KeyError(key)
        return default if value is _ABSENT else value

    def popitem(self) -> tuple[str, V]:
        """Remove and return an item, normally the one with the smallest key.

        Raises:
            KeyError: The map is empty.
        """
        while keys := self._map.keys(limit=1):
            if (value := self._map.pop(keys[0], _ABSENT)) is not _ABSENT:
                return keys[0], value
        raise KeyError(f"popitem(): {self._map!r} is empty")

    def update(self, other: Any = (), /, **values: V) -> None:
        """Set several keys atomically, within the limits of `Map.set_many()`.

        Args:
            other: A mapping, or an iterable of `(key, value)` pairs.
            **values: Further values by key.
        """
        items = dict(other.copy() if isinstance(other, MapDict) else other, **values)
        if items:
            self._map.set_many(items)

    def clear(self) -> None:
        """Delete all keys atomically."""
        self._map.clear()

    def __repr__(self) -> str:
        return f"{self._map!r}.as_dict()"


class _Items(ItemsView[str, V]):
    _mapping: MapDict[V]

    def __iter__(self) -> Iterator[tuple[str, V]]:
        return iter(self._mapping.copy().items())


class _Values(ValuesView[V]):
    _mapping: MapDict[V]

    def __iter__(self) -> Iterator[V]:
        return iter(self._mapping.copy().values())

    def __contains__(self, value: object) -> bool:
        return value in self._mapping.copy().values()


def _is_key(key: object) -> TypeGuard[str]:
    """Return whether a map can have this key. Like a dict, it reports any other as absent."""
    return isinstance(key, str) or (isinstance(key, Enum) and isinstance(key.value, str))
