"""Predicts which commands a rate limiter will refuse, so that they need no sync.

A refusal changes only the session's own results. See docs/internals/unsynced.md.
"""

from __future__ import annotations

from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from folkmoot.core.errors import CommandError
from folkmoot.core.protocol.client_frames import DIRECTORY
from folkmoot.core.state.machine import is_built_in
from folkmoot.core.state.resources.arguments import carried_by
from folkmoot.core.state.resources.directory import TOGETHER

if TYPE_CHECKING:
    from folkmoot.core.state.multiplexer import Multiplexer
    from folkmoot.core.state.resources.resource import Resource

_LIMITER, _ACQUIRE = "rate_limiter", "folkmoot_acquire"


def without_refusals(
    state: Multiplexer, operations: list[Any], session: int, log_time: int
) -> list[Any]:
    """Return a frame's commands, less those that will be refused, alone or with their transaction.

    The prediction holds if the state has applied all earlier entries, and no other command of the
    batch changes a limiter.
    """
    for operation in operations:
        if operation[1] == _ACQUIRE:
            break
    else:
        return operations
    clock = SimpleNamespace(time=log_time, unix_offset=state.unix_offset or 0)
    others, position = [], 0
    while position < len(operations):
        reference, name, args = operations[position][:3]
        count = 1 + args[0] if (reference, name) == (DIRECTORY, TOGETHER) else 1
        unit = operations[position : position + count]
        is_refused = any(_is_refused(state, one, clock) for one in unit)
        if not is_refused or any(_changes_settings(state, one, session) for one in unit):
            others += unit
        position += count
    return others


def is_quiet_limiter(resource: Resource | None) -> bool:
    """Return whether a resource is a limiter without waiters, so that closing it affects nobody."""
    machine = _limiter_of(resource)
    return machine is not None and not machine.folkmoot_has_waiters


def _limiter_of(resource: Resource | None) -> Any:
    if resource is None or resource.type_name != _LIMITER:
        return None
    return resource.machine if is_built_in(type(resource.machine)) else None


def _is_refused(state: Multiplexer, operation: list[Any], clock: object) -> bool:
    if operation[1] != _ACQUIRE or len(operation) != 3:
        return False
    machine = _limiter_of(state.directory.referred_to(operation[0]))
    try:
        if machine is not None:
            machine.folkmoot_check(clock, *operation[2])
    except CommandError:
        return True
    return False


def _changes_settings(state: Multiplexer, operation: list[Any], session: int) -> bool:
    resource = state.directory.referred_to(operation[0])
    if resource is None:
        return False
    if type(operation[0]) is list and operation[0][1] != resource.type_name:
        return False
    given = carried_by(operation, resource, session)
    return state.directory.arguments.would_change(resource, given, operation[1])
