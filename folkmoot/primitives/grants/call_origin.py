"""Records which task created the call that acquired a grant.

`asyncio.shield`, and `asyncio.wait_for` before Python 3.12, run `lock.acquire()` in a new task. The
task that wrote the call still expects `lock.release()` to work. The body of an `async def` starts
too late to see that task, so a plain function notes it and then returns the coroutine.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterable
from functools import wraps
from typing import Any, TypeVar, cast
from weakref import ref

from folkmoot.core.diagnostics.usage_hints import mark_as_async
from folkmoot.core.errors import UsageError
from folkmoot.primitives.grants.claim import Claim
from folkmoot.runtime.backend import running_task

F = TypeVar("F", bound=Callable[..., Coroutine[Any, Any, Any]])


def acquires(method: F) -> F:
    """Decorate an `async def` that returns a grant, or a dict or tuple with grants.

    The task that creates the call can then omit the grant in `release()` and `extend()`, even if
    another task runs the call.

    Args:
        method: The acquiring method.

    Returns:
        A coroutine function with the same signature.
    """

    async def run(creator: object, args: tuple[object, ...], options: dict[str, object]) -> object:
        result = await method(*args, **options)
        if creator is not None:
            parts: Iterable[object] = result if isinstance(result, tuple) else (result,)
            for part in result.values() if isinstance(result, dict) else parts:
                if isinstance(claim := getattr(part, "_claim", None), Claim):
                    claim.creator = ref(creator)
        return result

    # Python shows these names in its "coroutine was never awaited" warning.
    run.__name__, run.__qualname__ = method.__name__, method.__qualname__

    @wraps(method)
    def create(*args: object, **options: object) -> Coroutine[Any, Any, object]:
        # Check the arguments now with a throwaway coroutine. If `run` used this one, it would cause
        # a "never awaited" warning whenever `run` is cancelled before it starts.
        method(*args, **options).close()
        try:
            creator = running_task()
        except UsageError:  # the calling thread runs no task, as with `run_coroutine_threadsafe`
            creator = None
        return run(creator, args, options)

    return cast("F", mark_as_async(create))
