"""Ownership of a map's items by log entries, and the part of an entry that compaction keeps.

Pure: no I/O, no clock, no randomness. The map's machine retains and supersedes; see `Machine`.

An entry owns items, each with an ordinal:

    set, create, replace    0: the value    1: the expiry, where there is a ttl
    set_many of n keys      0 to n - 1: the values, in order    n to 2n - 1: the expiries
    touch with a ttl        0: the expiry
    subscribe               0: the subscription

Any other command that retains an item must restate its entry as one of these.

The expiry is an item of its own because it may outlive its value, and come back before it:

    1. set k=1 with a ttl, at 5: owns the value (0) and the expiry (1).
    2. set k=2 with ttl=KEEP, at 8: owns a value and supersedes the first; 5 owns the expiry still.
    3. a restore gets the expiry of 5 first: there is no such key until 8 is restored.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from folkmoot.core.errors import UsageError

Expiry = tuple[int, int, int]
"""The deadline (log time in ms, or WALL + Unix time), and the owner: index and ordinal."""

FOREVER = 0
"""As a time to live: none."""
SETS = frozenset({"set", "create", "replace", "get_and_set"})
"""Commands with (key, value, ttl, ...). One that owns anything has succeeded: it is a plain set."""
KEPT = "kept"
"""What is left of an entry of which only some items live. No command has this name.

Arguments: how many keys there were, ttl, and for each key
[its position, key, value or nil, whether its expiry lives].
"""

_PART_BYTES = 8
"""What a key of KEPT takes beside key and value."""


def owner_in(name: str, args: list[Any]) -> int:
    """Return whose a key is to be, by an entry that sets it: see `Owner`."""
    at = {"set": 4, "create": 3}.get(name)
    return args[at] if at is not None and len(args) > at else 0


def trimmed(name: str, args: list[Any], ordinals: Sequence[int]) -> tuple[str, list[object]]:
    """Leave out of an entry what its items `ordinals` do not need; see `Machine.trim`."""
    if (
        name == KEPT
        or (name in SETS and 0 not in ordinals)
        or (name == "set_many" and _is_wasteful(args[0], ordinals))
    ):
        return KEPT, living(name, args, ordinals)
    return name, args


def _is_wasteful(values: dict[str, bytes], ordinals: Sequence[int]) -> bool:
    """Say whether the values that are dead take more than numbering the others would."""
    live = frozenset(ordinals)
    dead = [item for position, item in enumerate(values.items()) if position not in live]
    return sum(len(key) + len(value) for key, value in dead) > _PART_BYTES * len(values)


def living(name: str, args: list[Any], ordinals: Sequence[int]) -> list[Any]:
    """Return what lives of an entry that sets keys, as the arguments of KEPT."""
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
