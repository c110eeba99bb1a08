"""The three-way merge with which `modify()` keeps unknown fields, on plain data.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

import math
from collections import defaultdict, deque
from collections.abc import Callable, Collection, Iterator, Mapping
from copy import deepcopy
from typing import Any, Protocol

from folkmoot.primitives.values.interruption import raise_interruption

Path = tuple[Any, ...]
"""The keys and indexes that lead to a part of plain data, after those of `ROOT`."""
ROOT: Path = ("$",)
Origins = tuple[Mapping[Path, Path], Mapping[Path, Collection[Path]]]
"""By an object's path in the new value: where it was in the stored value, or else which stored
objects it was copied from.
"""


class Edit(Protocol):
    """One call of a function that may change a decoded value in place."""

    def locate(
        self, original: object, take_apart: Callable[[object], object], root: Path
    ) -> Origins:
        """Trace the objects of the result. `original` is the argument, decoded anew."""
        ...


def restore_unknown(
    stored: Any, new: Any, rewrite: Callable[[Any], Any], locate: Callable[[], Origins]
) -> Any:
    """Return `new` with the fields of `stored` that the caller's type does not declare.

    `rewrite` converts data to that type and back, which drops those fields. It also renames the
    keys of its argument that a field reads by an alias, so those count as known.

    Returns `new` itself if there are none. Raises ValueError if they have no unambiguous place.
    """
    known = rewrite(stored)
    names = {name for _, name in _dropped(stored, known)}
    # A validator may read a key and store it under another name, or not at all. The class knows
    # such a key, and restoring it could undo the caller's change.
    if names and _is_read(names, stored, known, rewrite):
        read = {name for name in names if _is_read({name}, stored, known, rewrite)}
        for holder, name in [*_dropped(stored, known)]:
            if name in read:
                del holder[name]
        names -= read
    if not names:
        return new
    merged = _Merge(stored, known, locate()).restore(new, ROOT, ROOT)
    if not _reads_alike(new, merged, rewrite):
        raise ValueError("they would change the new value")
    return merged


def _dropped(stored: Any, known: Any) -> Iterator[tuple[dict[Any, Any], Any]]:
    """Yield each key of `stored`, at any depth, that `known` lacks, with the dict that has it."""
    if type(stored) is type(known) is dict:
        for key, item in stored.items():
            if key in known:
                yield from _dropped(item, known[key])
            else:
                yield stored, key
    elif type(stored) is type(known) is list:
        for pair in zip(stored, known, strict=False):
            yield from _dropped(*pair)


def _is_read(names: set[Any], stored: Any, known: Any, rewrite: Callable[[Any], Any]) -> bool:
    """Return whether decoding notices if the dropped keys with these names get other values."""
    changed = deepcopy(stored)
    for holder, name in [*_dropped(changed, known)]:
        if name in names:
            holder[name] = None if holder[name] else "?"
    return not _reads_alike(stored, changed, rewrite)


def _reads_alike(data: Any, other: Any, rewrite: Callable[[Any], Any]) -> bool:
    """Return whether `other` decodes to the same value as `data`."""
    try:
        found = rewrite(other)
    except Exception as error:  # noqa: BLE001 - it comes from the caller's class
        raise_interruption(error, rewrite, other)
        return False
    first = rewrite(data)
    return _canonical(found) == _canonical(first) or _agrees(found, first, rewrite(data))


def _agrees(found: Any, first: Any, second: Any) -> bool:
    """Compare `found` with `first`, except where `second` differs too, as a timestamp may."""
    if type(found) is type(first) is type(second) is dict and found.keys() == first.keys():
        return all(_agrees(found[key], first[key], second.get(key)) for key in first)
    if type(found) is type(first) is type(second) is list and len(found) == len(first):
        return all(map(_agrees, found, first, second))
    return _canonical(found) == _canonical(first) or _canonical(first) != _canonical(second)


class _Merge:
    """Copies the undeclared fields of each stored record into its counterpart in the new value.

    The counterpart is the same object, wherever it is now. Failing that, it is whatever has the
    same key, or in a list an equal element. A match by position could give one element another's
    fields.
    """

    def __init__(self, stored: Any, known: Any, origins: Origins) -> None:
        self._originals = dict(_containers(stored, known, ROOT))
        self._moves, self._copies = origins

    def restore(self, new: Any, path: Path, origin: Path) -> Any:
        """Merge the part at `path`, which is from `origin` (empty: nowhere) unless it has moved."""
        origin = self._moves.get(path, origin)
        stored, known = self._originals.get(origin, (None, None))
        if type(new) is list:
            needs_match = type(stored) is list and _has_unknown(stored, known)
            matches = self._match(new, path, origin) if needs_match else {}
            return [
                self.restore(item, (*path, at), (*origin, matches[at]) if at in matches else ())
                for at, item in enumerate(new)
            ]
        if type(new) is not dict:
            return new
        merged = {
            key: self.restore(new[key], (*path, key), origin and (*origin, key)) for key in new
        }
        if type(stored) is not dict or stored.keys() <= known.keys():
            return merged
        unknown = {key: item for key, item in stored.items() if key not in known}
        # Keep the stored order if possible, so that an unchanged value has the same encoding.
        return stored | merged if [*new] == [*known] else merged | unknown | merged

    def _match(self, new: list[Any], path: Path, origin: Path) -> dict[int, int]:
        """Map indexes of `new` to those of the stored list. Raises ValueError if that is unsafe."""
        stored, known = self._originals[origin]
        where = "".join(f"[{key}]" if type(key) is int else f".{key}" for key in origin)[1:]
        if not _are_aligned(stored, known):
            raise ValueError(f"decoding reorders or changes the elements of {where}")
        sources = {at: self._moves.get((*path, at), ()) for at in range(len(new))}
        matches = {at: source[-1] for at, source in sources.items() if source[:-1] == origin}
        others = {at: new[at] for at, source in sources.items() if not source}
        matches |= _match_equal(known, others, matches)
        # An unmatched object may be an edited copy of a lost element, unless it extends the list
        # at an end that has lost none, and shares no part with one.
        old_side, new_side = _sides(matches.values()), _sides(matches)
        unmatched = {*range(len(stored))} - {*matches.values()}
        lost = {(*origin, at) for at in unmatched if _has_unknown(stored[at], known[at])}
        losing = {0, *(old_side(one[-1]) for one in lost)}
        if lost and any(
            new_side(at) in losing or not lost.isdisjoint(self._copies.get((*path, at), ()))
            for at in others.keys() - matches.keys()
        ):
            raise ValueError(
                f"an element of {where} that has such fields was replaced by a new object; edit it "
                "in place, or keep such records in a dict, by ID"
            )
        return matches


def _match_equal(known: list[Any], new: dict[int, Any], same: dict[int, int]) -> dict[int, int]:
    """Match the elements in `new` with equal ones, given the indexes of the `same` objects.

    One that was added at one end is not matched with one that was dropped from the other.
    """
    old_side, new_side = _sides(same.values()), _sides(same)
    unmatched: dict[tuple[int, str], deque[int]] = defaultdict(deque)
    for at in sorted({*range(len(known))} - {*same.values()}):
        unmatched[old_side(at), _canonical(known[at])].append(at)
    matches = {}
    for at, item in new.items():
        side, content = new_side(at), _canonical(item)
        for near in (side, 0) if side else (0, -1, 1):
            if equal := unmatched[near, content]:
                matches[at] = equal.popleft()
                break
    return matches


def _sides(indexes: Collection[int]) -> Callable[[int], int]:
    """Return a function that gives -1 before all `indexes`, 1 after them all, and otherwise 0."""
    first, last = min(indexes, default=0), max(indexes, default=math.inf)
    return lambda at: (at > last) - (at < first)


def _containers(stored: Any, known: Any, path: Path) -> Iterator[tuple[Path, tuple[Any, Any]]]:
    """Yield each dict and list of `stored` with its path and its decoded form."""
    if type(stored) is type(known) is dict:
        keys = [key for key in stored if key in known]
    elif type(stored) is type(known) is list:
        keys = [*range(len(stored))] if _are_aligned(stored, known) else []
    else:
        return
    yield path, (stored, known)
    for key in keys:
        yield from _containers(stored[key], known[key], (*path, key))


def _are_aligned(stored: list[Any], known: list[Any]) -> bool:
    return len(stored) == len(known) and all(map(_corresponds, stored, known))


def _corresponds(stored: Any, known: Any) -> bool:
    """Return whether `known` can be the decoded form of `stored`."""
    if type(stored) is type(known) is dict:
        return all(_corresponds(stored[key], known[key]) for key in stored.keys() & known.keys())
    if type(stored) is type(known) is list:
        # A set may have been stored in any order.
        return _are_aligned(stored, known) or (
            sorted(map(_canonical, stored)) == sorted(map(_canonical, known))
        )
    # Comparing the reprs makes NaN equal to itself.
    return bool(stored == known) or repr(stored) == repr(known)


def _has_unknown(stored: Any, known: Any) -> bool:
    return any(_dropped(stored, known))


def _canonical(data: Any) -> str:
    """Return a comparison key that ignores the order of dict keys and equates NaNs."""
    if type(data) is dict:
        return "{" + ",".join(sorted(f"{key!r}:{_canonical(data[key])}" for key in data)) + "}"
    return f"[{','.join(map(_canonical, data))}]" if type(data) is list else repr(data)
