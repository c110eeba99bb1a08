"""The private details of anyio's cancel scopes on asyncio. No other module uses them.

anyio has no public view of its tree of scopes. If it renames these attributes, blocks get no time
for cleanup, and abandoned generators can keep their grants. Stopping a block never depends on them.
"""

# ruff: noqa: SLF001 - see above

from __future__ import annotations

from collections.abc import Container
from contextlib import suppress
from types import FrameType
from typing import Any

_ENDED_TASK = object()
"""Replaces a scope's ended task. With None instead, anyio would not cancel the scope's children."""


def is_readable(scope: object) -> bool:
    """Return whether this version of anyio has the attributes that link its scopes."""
    return all(hasattr(scope, name) for name in ("_parent_scope", "_child_scopes", "_host_task"))


def is_from_scope(message: object, caller: FrameType) -> bool:
    """Return whether a call of `Task.cancel` comes from a cancel scope. Either sign is enough."""
    is_in_anyio = str(caller.f_globals.get("__name__")).startswith("anyio.")
    return is_in_anyio or str(message).startswith("Cancelled via cancel scope")


def unshielded_inside(scope: Any) -> list[tuple[object, Any]]:
    """Return the inner scopes that a scope's cancellation reaches, as `(task, scope)` pairs."""
    found = [scope] if is_readable(scope) else []
    for one in found:
        found += [child for child in one._child_scopes if not child.shield]
    return [(one._host_task, one) for one in found[1:]]


def cancelled_parent(scope: Any, ignored_shields: Container[object]) -> Any:
    """Return the nearest enclosing scope whose cancellation reaches a readable scope, or None."""
    while not scope.shield or scope in ignored_shields:
        scope = scope._parent_scope
        if scope is None or scope.cancel_called:
            return scope
    return None


def unwind(scope: Any, task: object) -> bool:
    """Take the running task out of the scopes inside `scope`. Return whether there were any."""
    was_inside = False
    for child in tuple(getattr(scope, "_child_scopes", ())):
        if getattr(child, "_host_task", None) is task:
            unwind(child, task)
            child.__exit__(None, None, None)
            # It may belong to a task group, whose children a cancellation must still reach.
            child._host_task, was_inside = _ENDED_TASK, True
            scope._child_scopes.add(child)
    return was_inside


def forget_task(scope: Any, task: object) -> None:
    """Remove an ended task from the scopes that it left open, which would keep it alive forever."""
    with suppress(AttributeError):
        if scope is not None and scope._host_task is task:
            scope._tasks.discard(task)
            scope._host_task = _ENDED_TASK
            for other in (scope._parent_scope, *scope._child_scopes):
                forget_task(other, task)
