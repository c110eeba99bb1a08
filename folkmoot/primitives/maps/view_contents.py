"""The read side of local views, shared by the async and sync APIs. No I/O and no locks.

Each batch of changes produces a new dict, so a reader on any thread sees whole writes. A value
starts as an `Encoded` placeholder, and is decoded by its first reader. An immutable result replaces
the placeholder. A mutable one is copied or decoded again for each read, so that no caller can
modify another caller's value.
"""

from __future__ import annotations

from collections.abc import Callable, ItemsView, Iterable, Iterator, Mapping, Set, ValuesView
from functools import partial
from typing import Any, Generic, TypeVar, overload

from folkmoot.core import lazy_attrs
from folkmoot.core.public_names import publish
from folkmoot.core.util.immutability import is_flat, is_immutable
from folkmoot.primitives.maps.map_types import plain_key
from folkmoot.primitives.values.encoding import DecodeError, Values

V = TypeVar("V")
D = TypeVar("D")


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


@lazy_attrs.frozen
class State:
    """A view's contents at one revision."""

    items: dict[str, Any]
    revision: int


class Deferred:
    """Stands in for the `State` of a view that is not open. Access opens the view or raises.

    This keeps all checks out of the read path of an open view.
    """

    def __init__(self, resolve: Callable[[], State]) -> None:
        self.resolve = resolve

    @property
    def items(self) -> dict[str, Any]:
        """The items of the resolved state."""
        return self.resolve().items

    @property
    def revision(self) -> int:
        """The revision of the resolved state."""
        return self.resolve().revision


class Contents:
    """The base of views and their snapshots."""

    _state: State | Deferred

    @property
    def revision(self) -> int:
        """The contents include every write up to this revision, and no later one."""
        return self._state.revision


class _Keys(Contents):
    def __contains__(self, key: object) -> bool:
        return (key if type(key) is str else plain_key(key)) in self._state.items

    def __iter__(self) -> Iterator[str]:
        return iter(sorted(self._state.items))

    def __len__(self) -> int:
        return len(self._state.items)


class MapContents(_Keys, Mapping[str, V]):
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

    def snapshot(self) -> ViewSnapshot[V]:
        """Return the current contents as a mapping that never changes. Copies nothing."""
        state = self._state
        return ViewSnapshot(state.resolve() if isinstance(state, Deferred) else state)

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


class SetContents(_Keys, Set[str]):
    """A read-only set, in sorted order."""

    def snapshot(self) -> frozenset[str]:
        """Return the elements of one revision."""
        return frozenset(self._state.items)

    def isdisjoint(self, other: Iterable[Any]) -> bool:
        """Return whether the set contains none of the given elements.

        Args:
            other: The elements to look for.
        """
        return self._state.items.keys().isdisjoint(map(plain_key, other))

    @classmethod
    def _from_iterable(cls, elements: Iterable[D]) -> frozenset[D]:
        return frozenset(elements)


class ValueContents(Contents, Generic[V]):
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

    def __bool__(self) -> bool:
        raise TypeError("a view of a value has no truth value: test view.get() instead")


publish(globals())
