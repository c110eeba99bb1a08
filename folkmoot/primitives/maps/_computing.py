"""The client side of `Map.get_or_compute`. `computing_machine.py` is the server side."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

from folkmoot.client.deadline import Deadline, Retry
from folkmoot.client.session import outcomes
from folkmoot.client.session.outcomes import OutcomeTracker
from folkmoot.core.errors import (
    ComputeFailed,
    FolkmootError,
    OperationTimeout,
    SessionExpired,
    UsageError,
)
from folkmoot.primitives.base.waiting import Wait
from folkmoot.primitives.maps.computing_machine import FAILURE_BYTES_MAX, ComputingMachine
from folkmoot.runtime.backend import caller

if TYPE_CHECKING:
    from folkmoot.client.client import ResourceHandle

_computing: set[tuple[object, str, object]] = set()
"""The resource, key and caller of each function that is running in this process."""


async def take_turn(resource: ResourceHandle, key: str, left: Deadline) -> int | None:
    """Wait while another caller computes a missing key's value.

    Returns the request under which this caller must compute it, or None to read the key again.
    """
    title = f"{resource.type_name} {resource.name!r}, key {key!r}"
    if (resource.target, key, caller()) in _computing:
        raise UsageError(
            f"{title}: a nested get_or_compute() of the same key would wait for itself: use "
            "another key"
        )
    wait = Wait(
        resource,
        title,
        ComputingMachine.folkmoot_end_computing,
        ComputingMachine.folkmoot_stop_waiting,
    )
    sent = OutcomeTracker(outcomes.READ_ONLY)
    try:
        answer = await wait.run(ComputingMachine.folkmoot_compute, [key], left, sent)
    except FolkmootError as error:
        await Retry(resource.client, left, is_established=False).after(error)
        return None
    if answer is None:
        raise OperationTimeout(f"{title}: another caller is still computing the value")
    if type(answer[0]) is str:
        raise ComputeFailed(f"{title}: the function raised {answer[0]}, where it was computed")
    return wait.key if answer[0] else None


async def compute_and_store(
    resource: ResourceHandle,
    key: str,
    request: int,
    compute: Callable[[], Awaitable[bytes]],
    store: Callable[[int, bytes], Awaitable[object]],
) -> bytes:
    """Return the encoded value from `compute`, after offering it to the map and to the waiters."""
    with _reporting_failure(resource, key, request):
        data = await compute()
        with suppress(SessionExpired):  # another caller has then taken over
            await store(request, data)
    return data


@contextmanager
def _reporting_failure(resource: ResourceHandle, key: str, request: int) -> Iterator[None]:
    running = resource.target, key, caller()
    _computing.add(running)
    try:
        yield
    except BaseException as error:
        # The error's text could hold a secret, so other clients learn only its type. After a
        # cancellation they learn nothing, and one of them takes over.
        failure = type(error).__name__ if isinstance(error, Exception) else ""
        failure = failure[: FAILURE_BYTES_MAX // 4]
        resource.undo(ComputingMachine.folkmoot_end_computing, request, failure)
        raise
    finally:
        _computing.discard(running)
