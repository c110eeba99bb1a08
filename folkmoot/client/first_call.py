"""Applies a cluster's raised size limits to calls that precede the first connection.

Until a server reports the cluster's limits, a client checks sizes against its local ones. A call
that fails this check has sent nothing, so it can wait for the connection and start again.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from functools import wraps
from typing import TYPE_CHECKING, Any, TypeVar, cast

from folkmoot.client.deadline import Deadline
from folkmoot.core.diagnostics.usage_hints import mark_as_async
from folkmoot.core.errors import FolkmootError, TooLarge

if TYPE_CHECKING:
    from folkmoot.client.driver import SessionDriver

F = TypeVar("F", bound=Callable[..., Coroutine[Any, Any, Any]])

LIMITS_WAIT_S = 2.0
_LOCAL_LIMIT = (
    "This is the client's local limit, because it has not connected yet. If the cluster's limit is "
    "higher, call wait_ready() on the cluster first."
)


def has_local_limits(client: SessionDriver[Any]) -> bool:
    """Return whether no server has reported the cluster's limits yet."""
    return client.limits is client.config.limits


async def wait_for_limits(client: SessionDriver[Any], timeout_s: float | None = None) -> bool:
    """Wait briefly for the cluster's limits, and return whether they are known."""
    if timeout_s is None:
        timeout_s = client.default_timeout_s or LIMITS_WAIT_S
    if has_local_limits(client):
        with suppress(FolkmootError):
            await client.wait_ready(min(timeout_s, LIMITS_WAIT_S))
    return not has_local_limits(client)


def is_from_local_limit(error: TooLarge) -> bool:
    """Return whether `error` has passed through `local_limit_noted` before the first connection."""
    return hasattr(error, "_is_local")


@contextmanager
def local_limit_noted(client: SessionDriver[Any]) -> Iterator[None]:
    """Add a note to the block's TooLarge if the cluster's own limit is still unknown."""
    try:
        yield
    except TooLarge as error:
        if has_local_limits(client) and not is_from_local_limit(error):
            vars(error)["_is_local"] = True
            error.add_note(_LOCAL_LIMIT)
        raise


def checks_sizes(method: F) -> F:
    """Decorate an async method that checks a key or value before it has any effect.

    Its object needs a `_client`. The method may run twice, so it must not consume an iterator. The
    wait counts against its keyword argument `timeout`.
    """

    async def run(self: Any, args: tuple[object, ...], options: dict[str, Any]) -> object:
        client = self._client
        with local_limit_noted(client):
            try:
                return await method(self, *args, **options)
            except TooLarge as error:
                # An error with the note comes from an inner method that has already waited.
                if not has_local_limits(client) or is_from_local_limit(error):
                    raise
                left = Deadline(options.get("timeout"))
                if not await wait_for_limits(client, left.seconds()):
                    raise
        return await method(self, *args, **options | {"timeout": left.seconds()})

    # Python shows these names in its "coroutine was never awaited" warning.
    run.__name__, run.__qualname__ = method.__name__, method.__qualname__

    @wraps(method)
    def create(self: Any, /, *args: object, **options: object) -> Coroutine[Any, Any, object]:
        call, client = method(self, *args, **options), self._client
        # This is the hot path, so `has_local_limits` is inlined. A transaction waits as a whole.
        if client.core.traffic.limits is not client.config.limits or client.collector is not None:
            return call
        call.close()  # it has only checked the arguments
        return run(self, args, options)

    return cast("F", mark_as_async(create))
