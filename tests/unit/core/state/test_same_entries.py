"""What decides what an entry does is the same in the next release, or it is noticed here."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from importlib import import_module

import attrs
import pytest

from folkmoot.core.config import LimitsConfig, replicated_limits
from folkmoot.core.state.machine import Machine
from folkmoot.core.state.resources.directory import Directory
from folkmoot.primitives import BUILTIN_MACHINES
from tests.support.core.pins import applying, check, recorded

WHY = """
These lines decide what an entry does, and entries are applied again: by a member that starts, and
by members of the release before. With another constant, default, signature or right they would do
something else: what was acknowledged would be lost, or members would differ.

- A bound on arguments alone belongs into the signature (Count, Size, Between): there it may change.
- Else leave the old command as it is, and add a new one, or a setting that defaults to the old way.
- Only reads or speed depend on it: add its name to NO_ENTRIES, and delete its line.
- A level of core/protocol/levels.py has risen, or nobody has such entries: delete the line by
  hand, and run .venv/bin/pytest --rewrite tests/unit/core/state/test_same_entries.py
"""
CONSTANT = re.compile(r"[\w.]+\.(?P<name>\w+) = (?P<value>\S+)")
NO_ENTRIES = {
    *(
        "_ANNOUNCED_MAX",
        "_BUCKET",
        "_BUCKET_MAX",
        "_FITTING_MAX",
        "_BUFFER_MAX",
        "_LENGTHS_TRIED_MAX",
        "_MANY",
        "_UNSORTED_MAX",
    ),
    *("_SHORT_BYTES_MAX", "_SMALL", "PROTOCOL_VERSION", "STALL_S"),
    *("BLOCKERS_LISTED_MAX", "RESOURCES_MAX"),
    *("PLAIN_MAX", "SHARDS", "STEP_ITEMS", "_FREED_TOGETHER_MAX", "_RUN_BITS", "_SHARED_MAX"),
    *("CANDIDATES_LISTED_MAX", "LISTED_BYTES_MAX", "LISTED_MAX", "LIST_MAX", "PAGE_KEYS_MAX"),
    *("PAGE_BLOCKS", "PAGE_MESSAGES_MAX", "WAITERS_LISTED_MAX", "WATCHERS_LISTED_MAX"),
}
"""Numbers on which only speed depends, or answers to reads, or who may connect."""


def constants() -> Iterator[str]:
    for name, module in sorted(applying().items()):
        for node in module.body:
            target = node.targets[0] if isinstance(node, ast.Assign) else None
            if isinstance(target, ast.Name) and target.id not in NO_ENTRIES:
                value = getattr(import_module(name), target.id)
                if type(value) in (int, float):
                    yield f"{name}.{target.id} = {value}"


def signatures(kind: type[Machine]) -> Iterator[str]:
    for name, setting in sorted(kind.configuration.items()):
        yield f"{kind.type_name}: setting {name}: {setting}"
    for name, operation in sorted(kind.commands.items()):
        required, *types = operation.shape()
        defaults = operation.function.__defaults__ or ()
        types[required:] = [
            f"{one} = {value!r}" for one, value in zip(types[required:], defaults, strict=True)
        ]
        marks = kind.folkmoot_actions[name] + (", frees" if operation.frees else "")
        yield f"{kind.type_name}: {name}({', '.join(types)}): {marks}"


def follow_renames(pinned: list[str], found: list[str]) -> Iterator[str]:
    """Yield the pinned lines, with the present name of each constant that was moved or renamed."""
    new = [one for line in found if line not in pinned and (one := CONSTANT.fullmatch(line))]
    for line in pinned:
        old = None if line in found else CONSTANT.fullmatch(line)
        if old:
            # A constant that keeps its name must keep its value, so that two cannot swap theirs.
            candidates = [one for one in new if one["name"] == old["name"]] or new
            if same := [one for one in candidates if one["value"] == old["value"]]:
                new.remove(same[0])
                yield same[0].string
                continue
        yield line


@pytest.mark.heavy
def test_old_entries_do_what_they_did(rewrite: bool) -> None:
    found = [*constants()]
    kinds: list[type[Machine]] = [Directory, *BUILTIN_MACHINES]
    for kind in kinds:
        found += signatures(kind)
    pinned = follow_renames(recorded("entries.txt"), found)
    check("entries.txt", found, WHY, rewrite=rewrite, pinned=pinned)


def test_constants_may_be_renamed_but_not_changed() -> None:
    pinned = ["a.X = 1", "a.Y = 2"]
    assert [*follow_renames(pinned, ["b.X = 1", "b.Z = 2"])] == ["b.X = 1", "b.Z = 2"]
    assert [*follow_renames(pinned, ["b.X = 2", "b.Y = 1"])] == pinned
    assert [*follow_renames(pinned, ["a.X = 1", "a.Z = 1"])] == pinned


def test_an_entry_does_the_same_whatever_limits_a_member_was_started_with() -> None:
    """The number of items that an entry may own followed from `frame_bytes_max`, which each member
    has for itself: started again with less, it lost what had been acknowledged.
    """
    replicated = replicated_limits(LimitsConfig())
    own = {field.name for field in attrs.fields(LimitsConfig)} - replicated.keys()
    read = {
        f"{name}: {node.attr}"
        for name, module in applying().items()
        for node in ast.walk(module)
        if isinstance(node, ast.Attribute) and node.attr in own
        if name != "folkmoot.core.protocol.client_frames"  # it bounds frames, before the log
    }
    assert read == set()
