"""Wait for a condition that offers no notification, such as the state of another process."""

import time
from collections.abc import Callable
from inspect import isawaitable
from typing import Any

import anyio

TIMEOUT_S = 40.0
INTERVAL_S = 0.01


def wait_until(
    condition: Callable[[], Any], timeout_s: float = TIMEOUT_S, interval_s: float = INTERVAL_S
) -> Any:
    """Call `condition` until its result is true, and return that result."""
    deadline = time.monotonic() + timeout_s
    while not (result := condition()):
        assert time.monotonic() < deadline, f"still {result!r} after {timeout_s} s"
        time.sleep(interval_s)
    return result


async def until(
    condition: Callable[[], Any], timeout_s: float = TIMEOUT_S, interval_s: float = INTERVAL_S
) -> Any:
    """Like `wait_until`, on the event loop's clock. `condition` may return an awaitable."""
    result = None
    with anyio.move_on_after(timeout_s):
        while True:
            answer = condition()
            if result := (await answer if isawaitable(answer) else answer):
                return result
            await anyio.sleep(interval_s)
    raise AssertionError(f"still {result!r} after {timeout_s} s")
