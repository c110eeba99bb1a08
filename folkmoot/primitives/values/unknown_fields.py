"""The three-way merge with which `modify()` keeps unknown fields, on plain data.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from copy import deepcopy
from typing import Any

from folkmoot.primitives.values.interruption import raise_interruption


def restore_unknown(stored: Any, new: Any, rewrite: Callable[[Any], Any]) -> Any:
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
    merged = _merge(stored, known, new, "$")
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


def _merge(stored: Any, known: Any, new: Any, path: str) -> Any:
    if not type(stored) is type(known) is type(new):
        return new
    if type(new) is list and _has_unknown(stored, known):
        return _merge_list(stored, known, new, path)
    if type(new) is not dict:
        return new
    merged = dict(new)
    for key, item in stored.items():
        if key not in known:
            merged.setdefault(key, item)
        elif key in new:
            merged[key] = _merge(item, known[key], new[key], f"{path}.{key}")
    return merged


def _merge_list(stored: list[Any], known: list[Any], new: list[Any], path: str) -> list[Any]:
    """Copy the undeclared fields of a stored list's elements into the equal elements of `new`.

    Elements are matched by content, because a match by position could give one element another's
    fields. Raises ValueError if they cannot be matched safely.
    """
    if len(stored) != len(known) or not all(map(_corresponds, stored, known)):
        raise ValueError(f"decoding reorders or changes the elements of {path}")
    unmatched: dict[str, deque[tuple[Any, Any]]] = defaultdict(deque)
    for whole, seen in zip(stored, known, strict=True):
        unmatched[_canonical(seen)].append((whole, seen))
    merged, has_additions = [], False
    for item in new:
        equal = unmatched[_canonical(item)]
        has_additions |= not equal
        merged.append(_merge(*equal.popleft(), item, f"{path}[]") if equal else item)
    if has_additions and any(_has_unknown(*pair) for pairs in unmatched.values() for pair in pairs):
        raise ValueError(
            f"an element of {path} that has such fields was edited or replaced; keep editable "
            "records in a dict, by ID"
        )
    return merged


def _corresponds(stored: Any, known: Any) -> bool:
    """Return whether `known` can be the decoded form of `stored`."""
    if type(stored) is type(known) is dict:
        return all(_corresponds(stored[key], known[key]) for key in stored.keys() & known.keys())
    if type(stored) is type(known) is list:
        return len(stored) == len(known) and all(map(_corresponds, stored, known))
    # Comparing the reprs makes NaN equal to itself.
    return bool(stored == known) or repr(stored) == repr(known)


def _has_unknown(stored: Any, known: Any) -> bool:
    return any(_dropped(stored, known))


def _canonical(data: Any) -> str:
    """Return a comparison key that ignores the order of dict keys and equates NaNs."""
    if type(data) is dict:
        return "{" + ",".join(sorted(f"{key!r}:{_canonical(data[key])}" for key in data)) + "}"
    return f"[{','.join(map(_canonical, data))}]" if type(data) is list else repr(data)
