"""Tells a codec's own failure from the exception of a signal handler.

Pure: no I/O, no clock, no randomness.

A direct call (`sync/direct/`) runs its codec in the calling thread. A signal handler can raise
there, as Celery's soft time limit does, and must not be mistaken for a value that is invalid.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from folkmoot.core.session.loan import DIRECT_CALL


def raise_interruption(error: Exception, function: Callable[[Any], object], value: object) -> None:
    """Raise a signal handler's exception, if that made `function(value)` fail with `error`."""
    if (direct := DIRECT_CALL.get()) is not None:
        direct.raise_interruption(error, partial(function, value))
