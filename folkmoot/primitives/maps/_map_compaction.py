"""Determines which parts of a map's log entries compaction must keep.

Pure: no I/O, no clock, no randomness.

A map is restored from the log entries that wrote its current contents. Each value, expiry and
subscription is an *item*, owned by the entry that wrote it. `MapMachine` retains an item when it is
written, and supersedes it when it is replaced or removed (see `Machine`). An item is *live* until
then. An ordinal identifies each item within its entry:

    set, create, replace    0: the value    1: the expiry, where there is a ttl
    set_many of n keys      0 to n - 1: the values, in order    n to 2n - 1: the expiries
    touch with a ttl        0: the expiry
    subscribe               0: the subscription

Any other command that retains an item must restate its entry as one of these.

An expiry is a separate item because it can outlive the value that it was written with. It is then
restored before the key's current value:

    1. Entry 5 sets k=1 with a TTL. It owns the value (ordinal 0) and the expiry (ordinal 1).
    2. Entry 8 sets k=2 with ttl=KEEP. That supersedes entry 5's value, but not its expiry.
    3. Restoring entry 5 therefore creates an expiry for a key that is absent until entry 8.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from folkmoot.core.errors import UsageError

Expiry = tuple[int, int, int]
"""A key's expiry: (deadline, index of the log entry that set it, ordinal within that entry).

The deadline is a log time, or `WALL` plus a Unix time, in milliseconds.
"""

FOREVER = 0
"""The `ttl` argument for a key that never expires."""
SETS = frozenset({"set", "create", "replace", "get_and_set"})
"""The commands whose arguments begin with (key, value, ttl).

Compaction keeps such a command's log entry only if the write succeeded, so the entry can be
restored as an unconditional `set`.
"""
KEPT = "kept"
"""The command name of a trimmed entry, from which compaction has removed superseded items.

No real command has this name. The arguments are the original number of keys, the `ttl`, and a list
with [original position, key, value or nil, whether its expiry is live] for each remaining key.
"""

_PART_BYTES = 8
"""The estimated overhead of each key in a `KEPT` entry, beyond the key and value themselves."""


def owner_in(name: str, args: list[Any]) -> int:
    """Return a command's `owner` argument (see `Owner` in `map_machine.py`), or 0 if absent."""
    at = {"set": 4, "create": 3}.get(name)
    return args[at] if at is not None and len(args) > at else 0


def trimmed(name: str, args: list[Any], ordinals: Sequence[int]) -> tuple[str, list[object]]:
    """Return a log entry's command without its superseded values, for `Machine.trim`.

    `ordinals` identifies the entry's values and expiries that are still in use. A `set_many`
    keeps its form if a `KEPT` entry would be larger.
    """
    if (
        name == KEPT
        or (name in SETS and 0 not in ordinals)
        or (name == "set_many" and _is_wasteful(args[0], ordinals))
    ):
        return KEPT, living(name, args, ordinals)
    if name == "set_many":
        return name, [_blanked(args[0], ordinals), *args[1:]]
    return name, args


def _blanked(values: dict[str, bytes], ordinals: Sequence[int]) -> dict[str | bytes, bytes]:
    """Erase a `set_many` entry's superseded keys and values, without moving the others.

    A key stays while its expiry is live. Otherwise it becomes its position as bytes, which no
    other key can equal.
    """
    live, blanked = frozenset(ordinals), dict[str | bytes, bytes]()
    for position, (key, value) in enumerate(values.items()):
        if position in live:
            blanked[key] = value
        elif len(values) + position in live:
            blanked[key] = b""
        else:
            blanked[position.to_bytes(4).lstrip(b"\0")] = b""
    return blanked


def _is_wasteful(values: dict[str, bytes], ordinals: Sequence[int]) -> bool:
    """Return whether a `set_many` entry's superseded data exceeds the overhead of `KEPT`."""
    live = frozenset(ordinals)
    dead = [item for position, item in enumerate(values.items()) if position not in live]
    return sum(len(key) + len(value) for key, value in dead) > _PART_BYTES * len(values)


def living(name: str, args: list[Any], ordinals: Sequence[int]) -> list[Any]:
    """Return a write's values and expiries that are still in use, as a `KEPT` entry's arguments.

    `ordinals` identifies them. Raises UsageError if `name` is not a command that sets keys.
    """
    if name == KEPT:
        count, ttl, parts = args
    elif name not in SETS and name != "set_many":
        raise UsageError(
            f"an entry was retained as {name!r}, which a map cannot restore: after storing a "
            'value, the command must call context.restate("set", key, value, ttl)'
        )
    else:
        items, *rest = args if name == "set_many" else ({args[0]: args[1]}, *args[2:])
        count, ttl = len(items), rest[0] if rest else FOREVER
        parts = [[position, *item, True] for position, item in enumerate(items.items())]
    live = frozenset(ordinals)
    parts = [
        [position, key, value if position in live else None, count + position in live]
        for position, key, value, _ in parts
    ]
    return [count, ttl, [part for part in parts if part[2] is not None or part[3]]]
