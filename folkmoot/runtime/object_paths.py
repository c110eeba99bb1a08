"""Finds where the objects that `modify()` passed to its function are in the function's result.

It identifies objects by their addresses, so pure code receives its results through a parameter.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import repeat
from typing import Any, NamedTuple

Path = tuple[Any, ...]
"""The keys and indexes that lead to a part of plain data."""

_LEAVES = frozenset({int, float, str, bool, bytes, type(None)})


class ObjectEdit(NamedTuple):
    """One call of a function that may change a decoded value in place."""

    before: Sequence[object]
    """The `objects_in` the function's argument, collected before the call."""
    result: object

    def locate(
        self, original: object, take_apart: Callable[[object], object], root: Path
    ) -> tuple[dict[Path, Path], dict[Path, set[Path]]]:
        """Return the former paths of the result's kept objects, and those of its copies.

        `original` is the argument, decoded anew. A copy is a new object that shares a part with an
        old one. Parts that both decodings share, such as small integers and defaults, do not count.
        """
        twins = [*_walk(original, take_apart(original), root)]
        if len(twins) != len(self.before):
            return {}, {}
        counts = Counter(map(id, self.before))  # a shared object has no single origin
        origins: dict[int, Path] = {}
        holders: dict[int, Path] = {}
        for one, (path, twin) in zip(self.before, twins, strict=True):
            origins[id(one)] = path
            holders |= dict.fromkeys(_part_ids(one) - _part_ids(twin), path)
        moves, copies = {}, {}
        for path, one in _walk(self.result, take_apart(self.result), root):
            if counts[id(one)] == 1:
                moves[path] = origins[id(one)]
            else:
                copies[path] = {holders[part] for part in _part_ids(one) & holders.keys()}
        return moves, copies


def objects_in(value: object) -> list[object]:
    """Return a value's records and containers, in an order that all its copies share."""
    return [one for _, one in _walk(value, None, ())]


def _walk(
    value: Any, data: Any, path: Path, above: tuple[int, ...] = ()
) -> Iterator[tuple[Path, object]]:
    """Yield each record and container with its path in `data`, the plain form of `value`."""
    if getattr(type(value), "__pydantic_root_model__", False):
        value = value.root
    if id(value) not in above and (parts := _parts(value, data)):
        yield path, value
        for key, part in parts:
            if type(part) not in _LEAVES:
                yield from _walk(part, _part_of(data, key), (*path, key), (*above, id(value)))


def _parts(value: Any, data: Any) -> Iterator[tuple[Any, object]] | None:
    """Return the parts of a record or container by their keys in `data`, and otherwise None."""
    if isinstance(value, list | tuple | deque):
        return enumerate(value)
    if isinstance(value, Mapping):
        # Other keys than strings are converted, but keep their order.
        plain = data if isinstance(data, dict) and len(data) == len(value) else repeat(None)
        pairs = zip(value.items(), plain, strict=False)
        return ((key if type(key) is str else other, part) for (key, part), other in pairs)
    names = _field_names(type(value))
    return ((name, getattr(value, name, None)) for name in names) if names else None


def _part_ids(value: object) -> set[int]:
    return {id(part) for _, part in _parts(value, None) or ()}


def _field_names(kind: Any) -> list[str]:
    """Return the names of a record's fields, without those that are never stored.

    Such a field may be a cache, or refer to a parent or a neighbour.
    """
    if fields := getattr(kind, "__dataclass_fields__", None):
        return [name for name, field in fields.items() if field.init or field.compare]
    if fields := getattr(kind, "__pydantic_fields__", None):
        return [name for name, field in fields.items() if not field.exclude]
    return [field.name for field in getattr(kind, "__attrs_attrs__", ()) if field.init or field.eq]


def _part_of(data: Any, key: Any) -> object:
    if isinstance(data, list | tuple):
        return data[key] if type(key) is int and key < len(data) else None
    return data.get(key) if isinstance(data, dict) else None
