"""What the tests that go through all primitives have to know of each: one module per type.

`tests/support/tables/NAME.py` has the TABLE of the primitive whose type is NAME.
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
    """One primitive's part in the tests that go through all."""

    operations: Callable[[Random, int], list[Operation]]
    """(random, a number that somebody was answered lately) -> all its commands, of which one is
    done next in a random history.
    """
    frees: set[str]
    """Commands that give something back: they are taken while the disk is almost full."""
    filling: list[Operation]
    """What one session does so that others have many things to go through. An argument may be a
    function of the session's number.
    """
    idle: list[Operation]
    """For each command, calls that change nothing (but for those that `acts` has)."""
    configs: list[dict[str, Any]] = attrs.field(factory=lambda: [{}])
    """Settings that it is made with; the last ones are those that `filling` is for."""
    acts: set[str] = attrs.field(factory=set)
    """Commands that always change something."""
    use: Use | None = None
    """(one client, another) -> does what users do, and compares; on clusters of all kinds."""
    wait: Callable[[Any], Coroutine[Any, Any, None]] | None = None
    """(a client) -> waits for what never happens, until it is cancelled. The resource is "w"."""


def drawn(table: Table, random: Random, number: int) -> Operation:
    """Return any command."""
    return random.choice(table.operations(random, number))


def _table(kind: str) -> Table:
    name = f"tests.support.tables.{kind}"
    assert find_spec(name), f"the primitive {kind!r} has no {name.replace('.', '/')}.py"
    found: Table = import_module(name).TABLE
    return found


TABLES = {machine.type_name: _table(machine.type_name) for machine in BUILTIN_MACHINES}
