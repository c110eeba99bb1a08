"""Finds the attributes of custom machines that a snapshot and restore do not preserve.

Such a machine works until its log is first compacted, because earlier starts replay every command.
A cache may rightly differ, so the findings are warnings. Attributes are reduced to hashes, so that
the states from before and after the restore need not be in memory together.
"""

from __future__ import annotations

import numbers
from collections import deque
from collections.abc import Iterator, Mapping, Set
from contextlib import suppress
from enum import Enum
from types import MemberDescriptorType, ModuleType
from typing import Any

from folkmoot.core.public_names import is_ours
from folkmoot.core.state.machine import Machine, is_built_in
from folkmoot.core.state.multiplexer import Multiplexer

AttributeHashes = dict[int, dict[str, int]]
"""The hash of each attribute, by resource ID and name. It is valid only within one process."""

_DEPTH_MAX = 50


def attribute_hashes(state: Multiplexer) -> AttributeHashes:
    """Hash the attributes of every intact custom resource."""
    found: AttributeHashes = {}
    inherited: dict[type, set[str]] = {}
    for resource in state.directory.resources.values():
        machine, kind = resource.machine, type(resource.machine)
        if resource.fault is None and not is_built_in(kind):
            if kind not in inherited:
                inherited[kind] = {"commands", "queries", *_private_to_bases(kind)}
            found[resource.id] = {
                name: _attribute_hash(machine, value)
                for name, value in _attributes(machine).items()
                if name not in inherited[kind]
            }
    return found


def lost_attributes(before: AttributeHashes, restored: Multiplexer) -> list[str]:
    """Return a warning for each type of machine whose attributes differ in the restored state."""
    lost: dict[str, tuple[str, set[str]]] = {}
    for number, hashes in attribute_hashes(restored).items():
        resource = restored.directory.resources[number]
        for name, old in before.get(number, {}).items():
            if name not in hashes:  # the class may provide a default
                default = getattr(type(resource.machine), name, NotImplemented)
                hashes[name] = _attribute_hash(resource.machine, default)
            if hashes[name] != old:
                lost.setdefault(resource.type_name, (resource.name, set()))[1].add(name)
    return [
        f"a snapshot and restore change these attributes of {type_name} {example!r}: "
        f"{', '.join(sorted(names))}. Unless they are caches, save and restore them too, or they "
        "will be lost after the next compaction or backup"
        for type_name, (example, names) in lost.items()
    ]


def _private_to_bases(kind: type[Machine]) -> Iterator[str]:
    """Yield the private attributes of Folkmoot's base classes, which keep their own caches."""
    for base in kind.__mro__:
        if is_ours(base):
            code = getattr(vars(base).get("__init__"), "__code__", None)
            yield from (name for name in getattr(code, "co_names", ()) if name.startswith("_"))


def _attributes(value: object) -> dict[str, Any]:
    found = dict(getattr(value, "__dict__", {}))
    for base in type(value).__mro__:
        for name, slot in vars(base).items():
            if type(slot) is MemberDescriptorType and hasattr(value, name):
                found[name] = getattr(value, name)
    return found


def _attribute_hash(machine: Machine, value: object) -> int:
    with suppress(Exception):  # an application's object can raise anything
        return _hash(value, {id(machine): (0, machine)}, 0)
    return 0


def _hash(value: Any, seen: dict[int, tuple[int, object]], depth: int) -> int:
    """Hash a value's contents. Tuples equal lists, and the order of mappings and sets is ignored.

    `seen` has the hashes of the objects visited so far. It keeps them alive, so no ID is reused.
    """
    if isinstance(value, int | float):
        return hash((value, value == -1)) if value == value else 0
    if isinstance(value, str | bytes | numbers.Number | Enum | None):
        return hash((value, value == ""))  # otherwise "" would have the hash of 0
    if callable(value) or isinstance(value, ModuleType) or depth > _DEPTH_MAX:
        return 0
    if id(value) not in seen:
        seen[id(value)] = 0, value  # a placeholder, which stops the recursion in a cycle
        seen[id(value)] = _hash_contents(value, seen, depth + 1), value
    return seen[id(value)][0]


def _hash_contents(value: Any, seen: dict[int, tuple[int, object]], depth: int) -> int:
    if isinstance(value, bytearray):
        return _hash(bytes(value), seen, depth)
    if isinstance(value, Mapping):
        pairs = ((_hash(key, seen, depth), _hash(one, seen, depth)) for key, one in value.items())
        return hash(frozenset(pairs))
    if isinstance(value, Set):
        return hash(frozenset(_hash(one, seen, depth) for one in value))
    if isinstance(value, list | tuple | deque):
        return hash(tuple(_hash(one, seen, depth) for one in value))
    if attributes := _attributes(value):
        return _hash_contents(attributes, seen, depth)
    return hash(repr(value).partition(" at 0x")[0])  # such as a datetime or an array
