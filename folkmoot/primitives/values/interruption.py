"""Distinguishes exceptions raised by signal handlers from the errors of codecs.

Pure: no I/O, no clock, no randomness.

`folkmoot.sync` runs built-in codecs in the calling thread. A signal handler can raise there, as
Celery's soft time limit does. That must neither be mistaken for an invalid value, nor be swallowed
by code that inspects a type and caches the result.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, TypeVar

from folkmoot.client.session.loan import DIRECT_CALL

R = TypeVar("R")


class SafeThread:
    """A thread in which no signal handler runs. `folkmoot.sync` sets both of its functions."""

    is_elsewhere: Callable[[], bool] = bool
    """Returns whether the thread without signal handlers exists and is not the current thread."""
    evaluate: Callable[[Callable[[], Any]], Any]
    """Calls a function in the thread that runs no signal handlers, and returns its result."""


def uninterrupted(function: Callable[..., R], *args: object) -> R:
    """Return `function(*args)`, computed in a thread without signal handlers if one is set up."""
    if not SafeThread.is_elsewhere():
        return function(*args)
    result: R = SafeThread.evaluate(partial(function, *args))
    return result


def raise_interruption(error: Exception, function: Callable[[Any], object], value: object) -> None:
    """Raise a signal handler's exception, if that made `function(value)` fail with `error`.

    This does nothing unless a blocking call is running in the application's thread. There,
    `function(value)` is repeated: an exception type that does not recur must have come from a
    signal handler. It is repeated in a thread that runs no signal handlers and, if it succeeds
    there, in the current thread too, because a validator may depend on thread-local state.
    """
    if DIRECT_CALL.get() is not None and SafeThread.is_elsewhere():
        own = uninterrupted(_failures_of, function, value)
        if not own:
            own = _failures_of(function, value)
        for found in reversed(_with_causes(error)):
            if type(found) not in own:
                raise found from None


def _failures_of(function: Callable[[Any], object], value: object) -> set[type]:
    try:
        function(value)
    except Exception as error:  # noqa: BLE001 - whatever a codec raises
        return {type(one) for one in _with_causes(error)}
    return set()


def _with_causes(error: BaseException) -> list[BaseException]:
    """Return an exception and those that it wraps, outermost first."""
    found = [error]
    for one in found:
        inner = one.exceptions if isinstance(one, BaseExceptionGroup) else (one.__cause__,)
        found += [cause for cause in inner if cause is not None and cause not in found]
    return found
