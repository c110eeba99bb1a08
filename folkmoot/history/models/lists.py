"""The list: its state is a tuple of the values.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from folkmoot.history.calls import DELETED, UNKNOWN, Resource
from folkmoot.history.models.part import Part, becomes, fits

Values = tuple[Any, ...]


def _apply(values: list[Any], name: str, args: Values) -> Any:
    """Apply a call to a Python list, and return the expected result."""
    match name, args:
        case "insert", (at, new):
            where = len(values) if at is None else at
            values[where:where] = new
            return len(values)
        case "set", (at, value):
            values[at] = value
        case "pop", (at,):
            return values.pop(at)
        case "remove", (value,) if value in values:
            values.remove(value)
            return True
        case "remove", _:
            return False
        case "index", (value,) if value in values:
            return values.index(value)
    return None


def _step(state: Values, name: str, args: Values, output: Any) -> Iterator[Values]:
    if state is UNKNOWN:
        yield state
    elif name not in ("set", "pop") or -len(state) <= args[0] < len(state):
        values = list(state)
        if fits(_apply(values, name, args), output):
            yield tuple(values)


def _see(state: Values, start: int, found: Values, length: int) -> Iterator[Values]:
    if state is UNKNOWN:
        yield found if len(found) == length else state
    elif len(state) == length and state[start : start + len(found)] == found:
        yield state


def sequence(resource: Resource) -> Iterator[Part]:
    """Model a list. If it predates the recording, checks start once it is fully read or cleared."""
    part = Part("", [() if resource.is_new else UNKNOWN])
    for call in resource.effective("insert", "set", "pop", "remove", "index"):
        part.add(call, _step, call.name, call.args, call.output)
    for call in resource.effective("slice"):
        start, (found, length) = call.args[0], call.output
        if start < 0:
            start = max(0, length + start)
        part.add(call, _see, start, found, length)
    for call in resource.effective("clear", DELETED):
        part.add(call, becomes, ())
    for call in resource.calls:
        if call.error == "out_of_bounds":
            part.add(call, _see, 0, (), call.output)
    yield part
