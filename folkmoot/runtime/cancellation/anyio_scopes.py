"""The private details of anyio's cancel scopes and asyncio's tasks. No other module uses them.

anyio has no public view of its tree of scopes. If these attributes are renamed, blocks get no time
for cleanup, and abandoned generators can keep their grants or end their worker. Stopping a block
never depends on them.
"""

# ruff: noqa: SLF001 - see above

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable, Container
from contextlib import suppress
from enum import Enum, auto
from functools import partial
from types import FrameType
from typing import Any

MESSAGE = "Cancelled via cancel scope "
"""How the message of a cancellation begins if a scope may absorb it."""
_SCOPE_NAMES = ("_parent_scope", "_child_scopes", "_host_task", "_tasks", "_cancel_called")
_STATE_NAMES = ("cancel_scope", "parent_id")
_QUESTIONS = frozenset({"checkpoint_if_cancelled", "current_effective_deadline", "check_cancelled"})
"""The functions of anyio with which code asks whether it is cancelled."""
_ENDED_TASK = object()
"""Replaces a scope's ended task. With None instead, anyio would not cancel the scope's children."""


class Flag(Enum):
    """The three values of a scope's `cancel_called`."""

    CLEAR = auto()
    """False: nothing has stopped the scope."""
    STOPPING = auto()
    """A `CancelledFlag`: an orderly stop has begun, and its time for cleanup has not ended."""
    CANCELLED = auto()
    """True: anyio cancels every `await` outside a shield."""


def flag_of(scope: Any) -> Flag:
    """Return a scope's flag. Unlike a test of `cancel_called`, this has no side effect."""
    if isinstance(getattr(scope, "_cancel_called", None), CancelledFlag):
        return Flag.STOPPING
    return Flag.CANCELLED if scope.cancel_called else Flag.CLEAR


def is_readable(scope: object, task: object) -> bool:
    """Return whether a scope and the task inside it have the attributes that this module uses."""
    return _has_anyio_names(scope, task) and _has_all(task, ("_fut_waiter", "_must_cancel"))


def has_anyio_changed(scope: object, task: Any) -> bool:
    """Return whether anyio is the reason why a scope and the task inside it are not readable."""
    # anyio drops the state of some tasks when they end.
    return not (task.done() or _has_anyio_names(scope, task))


def _has_anyio_names(scope: object, task: object) -> bool:
    return _has_all(scope, _SCOPE_NAMES) and _has_all(_state(scope, task), _STATE_NAMES)


def _has_all(owner: object, names: tuple[str, ...]) -> bool:
    return all(hasattr(owner, name) for name in names)


def _state(scope: object, task: object) -> Any:
    return getattr(sys.modules[type(scope).__module__], "_task_states", {}).get(task)


def is_from_scope(message: object, caller: FrameType) -> bool:
    """Return whether a call of `Task.cancel` comes from a cancel scope. Either sign is enough."""
    is_in_anyio = str(caller.f_globals.get("__name__")).startswith("anyio.")
    return is_in_anyio or str(message).startswith(MESSAGE)


def _lets_through(scope: Any) -> bool:
    return not scope.shield and flag_of(scope) is not Flag.CANCELLED


def reaches(scope: Any, task: object) -> bool:
    """Return whether a task is in a scope, and in no shielded or cancelled scope inside that."""
    inner = _state(scope, task).cancel_scope
    while inner not in (scope, None) and _lets_through(inner):
        inner = inner._parent_scope
    return inner is scope


def exposed(scope: Any, spared: Container[object] = ()) -> set[Any]:
    """Return the scopes, from `scope` inwards, that have an unshielded task or any child task.

    The scopes and tasks in `spared` do not count.
    """
    inside, found = [scope], set()
    for one in inside:
        inside += [inner for inner in one._child_scopes if not (inner.shield or inner in spared)]
    for one in reversed(inside):
        if one in found or any(not (task in spared or task.done()) for task in one._tasks):
            found |= {one, one._parent_scope}
        elif one is not scope and one._host_task is not one._parent_scope._host_task:
            found.add(one._parent_scope)
    return found - {scope._parent_scope}


def around(scope: Any) -> dict[Any, object]:
    """Return a scope and those around it, each with the task that entered it."""
    found = {}
    while scope is not None:
        found[scope] = scope._host_task
        scope = scope._parent_scope
    return found


def children(scope: Any, spared: Container[object]) -> list[Any]:
    """Return the other tasks that a scope's own task has started in it, outside its shields."""
    found, scopes = [], [scope]
    for one in scopes:
        if one._host_task in (scope._host_task, _ENDED_TASK):
            found += [task for task in one._tasks if task is not scope._host_task]
            inner = (child for child in one._child_scopes if child not in spared)
            scopes += [child for child in inner if _lets_through(child)]
        else:
            found.append(one._host_task)
    return [task for task in found if not task.done()]


def cancel_child(scope: Any, task: Any, reason: str) -> None:
    """Cancel one of `children(scope)` as its `TaskHandle` would, which leaves its group alone."""
    if task.done():
        return
    state = _state(scope, task)
    own, has_handle = state.cancel_scope, state.parent_id is not None
    if has_handle and own._host_task is task:
        while own._parent_scope._host_task is task:
            own = own._parent_scope
        own.shield = True  # or anyio would deduct these cancellations from the parent's count
        own.cancel(reason)
    elif not has_handle and is_waiting(task) and reaches(scope, task):  # `from_thread.run()`
        task.cancel(reason)
    else:  # it has yet to start, or cannot be cancelled at this `await`
        after_next_step(task, lambda *_: cancel_child(scope, task, reason))


def is_waiting(task: Any) -> bool:
    """Return whether a task is suspended, and has no result or cancellation to receive first."""
    is_woken = task._must_cancel or (task._fut_waiter is not None and task._fut_waiter.done())
    # A task that starts an eager one is still running, although it is not the current task.
    is_running = task is asyncio.current_task() or getattr(task.get_coro(), "cr_running", False)
    return not (is_woken or is_running)


def when_joining(task: Any, other: Any, function: Callable[[], object]) -> None:
    """Call a function as soon as a task is in `await other`, or in a `gather()` of nothing else.

    Such a task cannot resume before `other` has ended, even if it is cancelled.
    """
    if not hasattr(task, "_fut_waiter") or task.done() or other.done():
        return
    if getattr(task._fut_waiter, "_children", [task._fut_waiter]) == [other]:
        function()
    else:
        after_next_step(task, lambda *_: when_joining(task, other, function))


def is_aborted(task: Any) -> bool:
    """Return whether a task is the child of an `asyncio.TaskGroup` that has cancelled it."""
    callbacks = getattr(task, "_callbacks", None) or ()
    owners = (getattr(callback, "__self__", None) for callback, _ in callbacks)
    groups = (one for one in owners if isinstance(one, asyncio.TaskGroup))
    return any(getattr(group, "_aborting", False) for group in groups)


def keep_count_exact(task: Any) -> None:
    """Keep a failing `asyncio.TaskGroup` from leaving a task's `cancelling()` raised.

    Before Python 3.13, a group that is already waiting for its children cancels its parent, ignores
    that cancellation, and never takes it back. From now on, this task drops such requests.
    """
    if sys.version_info < (3, 13) and not isinstance(task.cancel, partial):
        task.cancel = partial(_cancel_unless_ignored, task)
        task.add_done_callback(lambda done: delattr(done, "cancel"))


def _cancel_unless_ignored(task: Any, msg: object = None) -> bool:
    caller = sys._getframe(1)
    if caller.f_code.co_qualname == "TaskGroup._on_task_done":
        group = caller.f_locals["self"]
        if isinstance(group, asyncio.TaskGroup) and getattr(group, "_exiting", False):
            return False
    return bool(type(task).cancel(task, msg))


def after_next_step(task: Any, function: Callable[..., None]) -> None:
    """Call a function when a task has reached its next `await`."""
    if task._fut_waiter is None:
        task.get_loop().call_soon(function)
    else:
        task._fut_waiter.add_done_callback(function)


class CancelledFlag:
    """Replaces a scope's `cancel_called` until the scope is cancelled. Each test calls `answer`.

    Its argument is true if the testing function is one of `_QUESTIONS`, and false in anyio's own
    bookkeeping. A test has the side effects of `Stop._answer`, so Folkmoot uses `flag_of` instead.
    Without this, a loop that awaits only in shields would never learn of an orderly stop.
    """

    def __init__(self, scope: Any, answer: Callable[[bool], bool]) -> None:
        self._answer = answer
        scope._cancel_called = self

    def __bool__(self) -> bool:
        return self._answer(sys._getframe(1).f_code.co_name in _QUESTIONS)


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
