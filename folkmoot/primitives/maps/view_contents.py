"""The read side of local views, shared by the async and sync APIs. No I/O and no locks.

Each batch of changes produces a new dict, so a reader on any thread sees whole writes. A value
starts as an `Encoded` placeholder, and is decoded by its first reader. An immutable result replaces
the placeholder. A mutable one is copied or decoded again for each read, so that no caller can
modify another caller's value.
"""

from __future__ import annotations

from collections.abc import Callable, ItemsView, Iterable, Iterator, Mapping, Set, ValuesView
from functools import partial
from typing import Any, Generic, TypeVar, TypeVarTuple, cast, overload

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.public_names import publish
from folkmoot.core.util.immutability import is_flat, is_immutable
from folkmoot.primitives.maps.map_types import plain_key
from folkmoot.primitives.values.encoding import DecodeError, Values

V = TypeVar("V")
D = TypeVar("D")
S_co = TypeVar("S_co", covariant=True)
Parts = TypeVarTuple("Parts")


class Encoded:
    """A view's placeholder for a value that is not yet decoded, is mutable, or cannot be decoded.

    Unread values that were loaded together share one instance, whose data is a dict. An object for
    each key would make the garbage collector pause for long while a large view loads.
    """

    __slots__ = ("_copy", "_data", "_values")

    def __init__(self, data: bytes | dict[str, bytes], values: Values[Any]) -> None:
        self._data, self._values = data, values
        self._copy: Callable[[], Any] | None = None

    def read(self, items: dict[str, Any], key: str) -> Any:
        """Return the decoded value of `key`, and cache it in `items` if it is immutable."""
        if self._copy is not None:
            return self._copy()
        if isinstance(self._data, dict):
            items[key] = own = Encoded(self._data[key], self._values)
            return own.read(items, key)
        value = self._values.decode(key, self._data)
        if is_immutable(value):
            items[key] = value
        elif is_flat(value):
            self._copy = value.copy().copy
        else:
            self._copy = partial(self._values.decode, key, self._data)
        return value

    def read_among(self, items: dict[str, Any], key: str) -> Any:
        """Like `read`, but return an `Undecodable` instead of raising."""
        try:
            return self.read(items, key)
        except DecodeError:
            data = self._data
            return self._values.decode_among(key, data[key] if isinstance(data, dict) else data)


@lazy_attrs.define(eq=False)
class Versions:
    """The version of each key, in two layers, so that each batch copies only a small one."""

    older: dict[str, int]
    """The layer that is shared with earlier states."""
    recent: dict[str, int]
    """The versions that have changed since, with 0 for a deleted key."""

    def of(self, key: str) -> int:
        """Return a key's version, or 0 if it is absent."""
        return self.recent.get(key, self.older.get(key, 0))

    def copy(self) -> Versions:
        """Return equal versions whose `recent` layer can be changed."""
        if len(self.recent) ** 2 > len(self.older):
            return Versions(self.merged(), {})
        return Versions(self.older, self.recent.copy())

    def merged(self) -> dict[str, int]:
        """Return the versions of all keys."""
        merged = self.older | self.recent
        for key, version in self.recent.items():
            if not version:
                del merged[key]
        return merged


@lazy_attrs.define(eq=False)  # not frozen, which would slow every change
class State:
    """A view's contents at one revision. States share `items` if nothing changed between them."""

    items: dict[Any, Any]
    revision: int
    versions: Versions = attrs.field(factory=lambda: Versions({}, {}))
    keys: list[frozenset[str]] = attrs.field(factory=list)
    """The snapshot of a set, once a reader has needed it."""

    def at(self, revision: int) -> State:
        """Return the same contents, as of a later revision."""
        return State(self.items, revision, self.versions, self.keys)

    def resolve(self) -> State:
        """Return this state. See `Deferred`."""
        return self


class Deferred:
    """Stands in for the `State` of a view that has none. Access opens the view or raises.

    This keeps all checks out of the read path of an open view.
    """

    def __init__(self, resolve: Callable[[], State]) -> None:
        self.resolve = resolve

    @property
    def items(self) -> dict[Any, Any]:
        """The items of the resolved state."""
        return self.resolve().items

    @property
    def revision(self) -> int:
        """The revision of the resolved state."""
        return self.resolve().revision


class Contents(Generic[S_co]):
    """The base of views and of the snapshots of maps."""

    _state: State | Deferred

    @property
    def revision(self) -> int:
        """The contents include every write up to this revision, and no later one."""
        return self._state.revision

    def snapshot(self) -> S_co:
        """Return the current contents in a form that never changes."""
        return self._freeze(self._state.resolve())

    @staticmethod
    def _freeze(state: State) -> S_co:
        raise NotImplementedError


class _Keys(Contents[S_co]):
    def __contains__(self, key: object) -> bool:
        return (key if type(key) is str else plain_key(key)) in self._state.items

    def __iter__(self) -> Iterator[str]:
        return iter(sorted(self._state.items))

    def __len__(self) -> int:
        return len(self._state.items)


class MapContents(_Keys["ViewSnapshot[V]"], Mapping[str, V]):
    """A read-only mapping, in key order."""

    def __getitem__(self, key: str) -> V:
        items = self._state.items
        try:
            value = items[key]
        except KeyError:
            if (key := plain_key(key)) not in items:
                raise
            value = items[key]
        return value.read(items, key) if type(value) is Encoded else value  # type: ignore[no-any-return]

    @overload
    def get(self, key: str, /) -> V | None: ...
    @overload
    def get(self, key: str, /, default: V | D) -> V | D: ...
    def get(self, key: str, default: object = None) -> object:
        """Return a key's value, or `default` if the key is absent.

        Args:
            key: The key.
            default: The result if the key is absent.

        Raises:
            DecodeError: The stored value cannot be decoded.
        """
        items = self._state.items
        value = items.get(key, default)
        if value is default and type(key) is not str:
            value = items.get(key := plain_key(key), default)
        return value.read(items, key) if type(value) is Encoded else value

    def items(self) -> ItemsView[str, V]:
        """Return the items of one revision. A value that cannot be decoded is an `Undecodable`."""
        return self._decoded().items()

    def values(self) -> ValuesView[V]:
        """Return the values of one revision. One that cannot be decoded is an `Undecodable`."""
        return self._decoded().values()

    def version(self, key: str) -> int:
        """Return the revision at which a key was last set, or 0 if it is absent.

        Pass it to a write as `if_version=`. Take the value and its version from one snapshot,
        because a live view can advance between the two reads.

        Args:
            key: The key.
        """
        return self._state.resolve().versions.of(key if type(key) is str else plain_key(key))

    @staticmethod
    def _freeze(state: State) -> ViewSnapshot[V]:
        return ViewSnapshot(state)

    def _decoded(self) -> dict[str, V]:
        items = self._state.items
        return {
            key: value.read_among(items, key) if type(value := items[key]) is Encoded else value
            for key in sorted(items)
        }


class ViewSnapshot(MapContents[V]):
    """A read-only mapping with the contents of a view at one revision."""

    def __init__(self, state: State) -> None:
        self._state = state

    def __repr__(self) -> str:
        return f"<snapshot of {len(self)} keys at revision {self.revision}>"


class SetContents(_Keys[frozenset[str]], Set[str]):
    """A read-only set, in sorted order."""

    @staticmethod
    def _freeze(state: State) -> frozenset[str]:
        if not state.keys:
            state.keys.append(frozenset(state.items))
        return state.keys[0]

    def isdisjoint(self, other: Iterable[Any]) -> bool:
        """Return whether the set contains none of the given elements.

        Args:
            other: The elements to look for.
        """
        return self._state.items.keys().isdisjoint(map(plain_key, other))

    @classmethod
    def _from_iterable(cls, elements: Iterable[D]) -> frozenset[D]:
        return frozenset(elements)


class ValueContents(Contents[V | None]):
    """A read-only value."""

    @overload
    def get(self) -> V | None: ...
    @overload
    def get(self, default: D) -> V | D: ...
    def get(self, default: object = None) -> object:
        """Return the value, or `default` if it is unset.

        Args:
            default: The result if the value is unset.

        Raises:
            DecodeError: The stored value cannot be decoded.
        """
        items = self._state.items
        value = items.get("", default)
        return value.read(items, "") if type(value) is Encoded else value

    @staticmethod
    def _freeze(state: State) -> V | None:
        value = state.items.get("")
        return value.read_among(state.items, "") if type(value) is Encoded else value

    def __bool__(self) -> bool:
        raise TypeError("a view of a value has no truth value: test view.get() instead")


class CombinedContents(Contents[tuple[*Parts]]):
    """The contents of several resources. The state's items are their states, by position."""

    _freezers: list[Callable[[State], object]]

    def _freeze(self, state: State) -> tuple[*Parts]:  # type: ignore[override]
        parts = zip(self._freezers, state.items.values(), strict=True)
        return cast("tuple[*Parts]", tuple(freeze(one.at(state.revision)) for freeze, one in parts))


publish(globals())
