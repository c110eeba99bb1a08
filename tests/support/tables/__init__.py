"""Per-primitive data for the tests that cover every primitive.

`tests/support/tables/NAME.py` defines `TABLE`, the `Table` of the primitive whose type is NAME.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from importlib import import_module
from importlib.util import find_spec
from random import Random
from typing import Any

import attrs

from folkmoot.primitives import BUILTIN_MACHINES

Use = Callable[[Any, Any], Coroutine[Any, Any, None]]
Operation = tuple[str, list[Any]]
"""The name of a command, and its arguments."""

SUBSCRIBE: list[Operation] = [("subscribe", ["prefix", ""]), ("unsubscribe", ["prefix", ""])]


@attrs.frozen
class Table:
    """The commands, settings and scenarios with which the shared tests exercise one primitive."""

    operations: Callable[[Random, int], list[Operation]]
    """Returns random calls of all commands, from which a random history picks one. Its arguments
    are a generator and a number from a recent result, such as a token.
    """
    frees: set[str]
    """The commands that a server must accept even while its disk is almost full. Most of them
    release or delete something.
    """
    filling: list[Operation]
    """Commands that each of many sessions issues to build up a large state. An argument may be a
    function of the session's number.
    """
    idle: list[Operation]
    """Calls that change nothing, for every command that is not in `acts`."""
    configs: list[dict[str, Any]] = attrs.field(factory=lambda: [{}])
    """Configurations to create the resource with. `filling` uses the last one."""
    acts: set[str] = attrs.field(factory=set)
    """Commands for which `idle` need not list a call that changes nothing."""
    use: Use | None = None
    """Takes two clients, and checks typical use. It runs on every kind of cluster."""
    wait: Callable[[Any], Coroutine[Any, Any, None]] | None = None
    """Takes a client, and blocks on the resource named "w" until it is cancelled."""


def drawn(table: Table, random: Random, number: int) -> Operation:
    return random.choice(table.operations(random, number))


def _table(kind: str) -> Table:
    name = f"tests.support.tables.{kind}"
    assert find_spec(name), f"the primitive {kind!r} has no {name.replace('.', '/')}.py"
    found: Table = import_module(name).TABLE
    return found


TABLES = {machine.type_name: _table(machine.type_name) for machine in BUILTIN_MACHINES}
