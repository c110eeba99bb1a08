"""Levels: what all members of a cluster can do, so that none writes what another cannot read.

Pure: no I/O, no clock, no randomness. While a cluster is upgraded, server by server, some members
know more than others. What an entry DOES may then change only for all at once, at one place of the
log. So the configuration says which level is in force, and a leader raises it when all members,
those that are away included, have said that they know the higher one.

    1. servers 1 and 2 run the new release, which does something else at an entry; 3 the old one.
    2. a leader raises the level: the entry before it does the old thing everywhere, the one behind
       it the new thing.
    3. it does not do so before 3 has the new release, too. From then on the old release refuses to
       start on this log: it would do the old thing.

There is a level for the program itself, under the name "", and one for each type of machine, which
is its `type_version`. Level 1 is the first of each, and is not written down.

    program level   what it brought
    1               everything up to 0.3.0 (entries of 0.1.0: `EntryContext.is_first_release`)
    2               machines may publish events of any kind; an entry may own over 65,536 items
    3               resources record the codec of their values; keys can expire by wall time;
                    sessions are reserved for operators
    4               leases; sessions with the process lifetime
    5 and above     see releases.py; these rise only when they are asked for

A machine may also gain a command, a parameter or a setting in the same version. So beside the
levels the configuration lists the CALLS that all members have, each as a checksum. They change
nothing of what an entry does, only which commands are let into the log
(core/replica/membership/machine_versions.py).
"""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from folkmoot.core.errors import ConfigError

PROGRAM = ""
PROGRAM_LEVEL = 7
"""The highest that this program knows."""
LEVEL_1_ITEMS_MAX = 1 << 16
"""Items that one entry may own at level 1."""
REPLACED = "folkmoot.replaced."
"""A level named with this prefix records that a custom machine has a built-in type's name.

It is stored with a cluster's first levels and never changes, so that neither machine is given the
other's data. Only clusters of 0.1.0 and earlier have no levels yet.
"""

Levels = Mapping[str, int]
Shapes = Mapping[str, Mapping[str, Sequence[Any]]]
"""How commands are called, by type and name: see `Operation.shape`. A setting counts as a command
with one argument, whose name begins with SETTING.
"""
SETTING = "setting "
Calls = Mapping[str, bytes]
"""By type, the checksums of all ways to call its commands, sorted and joined."""
_CHECKSUM_BYTES = 4


def level_of(levels: Levels, name: str) -> int:
    """Return the level in force."""
    return levels.get(name, 1)


def higher(present: Levels, known: Levels) -> dict[str, int]:
    """Return `present`, raised to what is known."""
    raised = {name: level for name, level in known.items() if level > level_of(present, name)}
    return {**present, **raised}


def replaced_types(levels: Levels) -> set[str]:
    """Return the built-in type names that belong to custom machines."""
    return {name.removeprefix(REPLACED) for name in levels if name.startswith(REPLACED)}


def lacking(levels: Levels, known: Levels) -> str:
    """Say what of the levels in force a program does not know; empty if it knows all.

    A machine that it lacks altogether cannot do anything the old way: it may have been dropped.
    """
    theirs, ours = replaced_types(levels), replaced_types(known)
    if missing := theirs - ours:
        return f"type {min(missing)!r} is a custom machine in the cluster, but not registered here"
    if levels and (extra := ours - theirs):
        return f"type {min(extra)!r} is built in, so the custom machine needs another type_name"
    for name, level in sorted(levels.items()):
        own = known.get(name, level if name else 0)
        if own < level:
            what = f"version {level} of machine {name!r}" if name else f"feature level {level}"
            return f"{what} is in force, and {own or 'none'} is known here"
    return ""


def check_known(levels: Levels, known: Levels, where: str) -> None:
    """Raise ConfigError where this program would read data otherwise than the one that wrote it."""
    if lacks := lacking(levels, known):
        raise ConfigError(
            f"{where}: {lacks}. It was written by a later release, or with other machines: "
            "use those. To undo a machine's version, give its old logic the new type_version"
        )


def forms(commands: Mapping[str, Sequence[Any]]) -> Iterator[tuple[str, int, bytes]]:
    """Yield each way to call a type's commands: name, count of arguments, and a checksum of the
    name and of those arguments' types.
    """
    for name, (required, *kinds) in commands.items():
        checksum = 0
        for count, part in enumerate([name, *kinds]):
            checksum = zlib.crc32(f"{part!a},".encode(), checksum)
            if count >= required:
                yield name, count, checksum.to_bytes(_CHECKSUM_BYTES)


def calls_of(shapes: Shapes) -> Calls:
    """Return the calls that a program with these commands has."""
    return {name: joined({form[2] for form in forms(one)}) for name, one in shapes.items()}


def joined(found: Iterable[bytes]) -> bytes:
    """Return the checksums of one type as `Calls` has them."""
    return b"".join(sorted(found))


def checksums(data: bytes) -> set[bytes]:
    """Undo `joined`."""
    return {data[at : at + _CHECKSUM_BYTES] for at in range(0, len(data), _CHECKSUM_BYTES)}
