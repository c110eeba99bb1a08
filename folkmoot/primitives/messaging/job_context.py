"""Runs each async job in its own copy of the context, so that no job sees another's variables.

A task for each job would do the same, but would separate the function from the block of its grant.
Deadlock detection and `close()` find a grant's holder by its task.
"""

from __future__ import annotations

import types
from collections.abc import Awaitable, Callable, Generator
from typing import Any

from folkmoot.client import call_hook
from folkmoot.primitives.grants.abandoned import abandon_inside
from folkmoot.primitives.grants.guarded_grant import G, call_with, claim_of


@types.coroutine
def call_as_job(
    function: Callable[[G], Awaitable[object]], grant: G
) -> Generator[Any, Any, object]:
    """Await `function(grant)` in the running task, but take each step in a fresh context."""
    context, coroutine = call_hook.current.job_context(), call_with(function, grant)
    step: Callable[[Any], Any] = coroutine.send
    value = None
    try:
        while True:
            try:
                request = context.run(step, value)
            except StopIteration as end:
                return end.value
            finally:
                value = None  # an exception would form a cycle with this frame
            try:
                step, value = coroutine.send, (yield request)
            except BaseException as error:  # noqa: BLE001 - it is passed on
                step, value = coroutine.throw, error
    finally:
        # The task outlives the job, so it must not stay inside a generator that the job abandoned.
        if (scope := grant._scope) is not None and scope.unwind():  # noqa: SLF001
            abandon_inside(claim_of(grant))
