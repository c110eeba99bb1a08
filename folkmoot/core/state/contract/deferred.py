"""Puts off the analysis of built-in machines until a server needs it, so that clients start sooner.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from folkmoot.core.state.contract.signature import Operation, operation_of


class Declaration:
    """A built-in machine's command or query, whose signature may not have been analyzed yet."""

    def __init__(self, owner: str, function: Callable[..., object]) -> None:
        self.function = function
        self._owner = owner
        self._operations: list[Operation] = []

    def operation(self) -> Operation:
        """Return the `Operation`, which is the same object for every subclass and thread."""
        if not self._operations:
            self._operations.append(operation_of(self._owner, self.function))
        return self._operations[0]


def analyzed(one: Declaration | Operation) -> Operation:
    """Return the `Operation` of a command or query."""
    return one.operation() if isinstance(one, Declaration) else one


class DeferredTable:
    """A class attribute that becomes a dict at its first use, by converting each declared value."""

    def __init__(self, declared: Mapping[str, Any], convert: Callable[[Any], object]) -> None:
        self.declared = declared
        self._convert = convert
        self._tables: list[dict[str, Any]] = []

    def __get__(self, instance: object, owner: type) -> dict[str, Any]:
        if not self._tables:  # if two threads race, both return the first one's result
            self._tables.append({name: self._convert(one) for name, one in self.declared.items()})
        return self._tables[0]
