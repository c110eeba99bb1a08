"""`Map.as_dict()`: a blocking map behind the interface of `dict`."""

from __future__ import annotations

import inspect
import warnings
from collections.abc import ItemsView, Iterator, KeysView, Mapping, MutableMapping, ValuesView
from copy import deepcopy
from enum import Enum
from typing import Any, Protocol, Self, TypeGuard, TypeVar, overload

from folkmoot.primitives.maps.map_types import MapSnapshot

V = TypeVar("V")
D = TypeVar("D")

_ABSENT: Any = object()


class _Map(Protocol[V]):
    """The methods of the blocking `Map` that `MapDict` uses. Importing `Map` would create a
    cycle.
    """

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

    Each operation goes to the cluster and is atomic, including `setdefault`, `pop` and `update`. It
    differs from a `dict` in these ways:

    * Keys are strings, in sorted order. `popitem()` takes the first.
    * Values are copies, so `d[key].append(x)` stores nothing. `d[key] += 1` is a read and then a
      write: use `modify`.
    * Iteration, `items()`, `values()` and `copy()` each read one revision. `dict(d)` reads key by
      key, so prefer `d.copy()`.
    * `next(iter(d))` therefore reads every key. The map's `keys(limit=1)` reads only the first.
    * `update` and `|=` have the limits of `set_many`. Like assignment, they remove a key's TTL.
    * `d.copy()` and `|` return a private `dict`. The results of `copy.copy(d)` and
      `copy.deepcopy(d)` still write to the map, and the latter warns about that.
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

    def __reversed__(self) -> Iterator[str]:
        return reversed(self._map.keys())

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

    def keys(self) -> KeysView[str]:
        """Return a live view of the keys. Each iteration reads a single revision."""
        return _Keys(self)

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
        items = _contents(other) | values
        if items:
            self._map.set_many(items)

    def clear(self) -> None:
        """Delete all keys atomically."""
        self._map.clear()

    def __or__(self, other: Mapping[str, D]) -> dict[str, V | D]:
        if not isinstance(other, Mapping):
            return NotImplemented
        return self.copy() | _contents(other)

    def __ror__(self, other: Mapping[str, D]) -> dict[str, V | D]:
        if not isinstance(other, Mapping):
            return NotImplemented
        return _contents(other) | self.copy()

    def __ior__(self, other: Any) -> Self:  # type: ignore[misc]  # `|` returns a dict
        self.update(other)
        return self

    def __deepcopy__(self, memo: dict[int, Any]) -> Self:
        copied = memo[id(self)] = object.__new__(type(self))
        vars(copied).update(deepcopy(vars(self), memo))
        frame, level = inspect.currentframe(), 1
        while frame is not None and frame.f_globals.get("__name__") in (__name__, "copy"):
            frame, level = frame.f_back, level + 1
        warnings.warn(
            f"a deep copy of {self!r} still writes to the shared map: call its copy() method for "
            "a private dict",
            stacklevel=level,
        )
        return copied

    def __repr__(self) -> str:
        return f"{self._map!r}.as_dict()"


class _Keys(KeysView[str]):
    _mapping: MapDict[Any]

    def __reversed__(self) -> Iterator[str]:
        return reversed(self._mapping)


class _Items(ItemsView[str, V]):
    _mapping: MapDict[V]

    def __iter__(self) -> Iterator[tuple[str, V]]:
        return iter(self._mapping.copy().items())

    def __reversed__(self) -> Iterator[tuple[str, V]]:
        return reversed(self._mapping.copy().items())


class _Values(ValuesView[V]):
    _mapping: MapDict[V]

    def __iter__(self) -> Iterator[V]:
        return iter(self._mapping.copy().values())

    def __reversed__(self) -> Iterator[V]:
        return reversed(self._mapping.copy().values())

    def __contains__(self, value: object) -> bool:
        return value in self._mapping.copy().values()


def _contents(source: Any) -> dict[str, Any]:
    """Return a mapping or pairs as a dict. A `MapDict` is read at a single revision."""
    return source.copy() if isinstance(source, MapDict) else dict(source)


def _is_key(key: object) -> TypeGuard[str]:
    """Return whether `key` is a string or a string enum. Lookups treat any other key as absent."""
    return isinstance(key, str) or (isinstance(key, Enum) and isinstance(key.value, str))
