"""The three-way merge behind `modify(keep_unknown=True)`, on plain data.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable
from typing import Any


def restore_unknown(stored: Any, new: Any, rewrite: Callable[[Any], Any]) -> Any:
    """Return `new` with the fields of `stored` that the caller's type does not declare.

    `rewrite` converts data to that type and back, which drops exactly those fields. It also
    renames the keys of its argument that a field reads by an alias, so those count as known.

    Raises ValueError if the fields have no unambiguous place in `new`.
    """
    merged = _merge(stored, rewrite(stored), new, "$")
    if merged != new and _canonical(rewrite(merged)) != _canonical(rewrite(new)):
        raise ValueError("they would change the new value")
    return merged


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
    if type(stored) is type(known) is dict:
        return any(key not in known or _has_unknown(stored[key], known[key]) for key in stored)
    return type(stored) is type(known) is list and any(map(_has_unknown, stored, known))


def _canonical(data: Any) -> str:
    """Return a comparison key that ignores the order of dict keys and equates NaNs."""
    if type(data) is dict:
        return "{" + ",".join(sorted(f"{key!r}:{_canonical(data[key])}" for key in data)) + "}"
    return f"[{','.join(map(_canonical, data))}]" if type(data) is list else repr(data)
