"""Marks the methods that the blocking API may run without the event loop (`sync/direct/`).

`tools/generate_sync.py` reads the marks from the source. They return the method unchanged, so a
call costs nothing more. A method without a mark goes through the event loop, which is always safe.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

F = TypeVar("F", bound=Callable[..., Any])


def direct(method: F) -> F:
    """Mark an async method that may run in the calling thread.

    It starts again in the event loop if its first operation cannot be sent, so it must have no
    effect before that. It may await only `_read`, `_write` and `in_event_loop`, and may not use
    state that the event loop owns, such as that of a grant or a lease.
    """
    return method


def direct_if(condition: str) -> Callable[[F], F]:
    """Like `direct`, for the calls that meet `condition`, an expression of the parameters.

    Use it to exclude a lease, or an iterator, which would be empty if the method started again.
    """
    return direct


def direct_request(fields: str) -> Callable[[F], F]:
    """Mark an acquisition that the calling thread may send.

    `fields` is the source of the arguments of its `LockRequest`, after the proxy.
    """
    return direct
