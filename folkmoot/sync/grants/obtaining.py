"""Acquires grants for a thread, and releases them if an interrupt keeps them from reaching it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

from folkmoot.core.errors import NotHeld
from folkmoot.core.types import Duration
from folkmoot.primitives.base import grant_proxy as _held
from folkmoot.primitives.grants import guarded_grant as _guarded_grant
from folkmoot.primitives.locking import locks
from folkmoot.primitives.locking.lock import Lock
from folkmoot.primitives.messaging import queue
from folkmoot.sync import shutdown
from folkmoot.sync.cluster import ClusterBase
from folkmoot.sync.direct.locks import DirectAcquire
from folkmoot.sync.grants.classes import (
    Grant,
    counterpart_of,
    put_back_and_exit,
    thread_grant,
)
from folkmoot.sync.proxy import Proxy
from folkmoot.sync.runtime.blocks import update_request
from folkmoot.sync.runtime.thread import (
    is_in_loop,
    is_left_behind,
    present_call,
    this_caller,
)

if TYPE_CHECKING:
    from folkmoot.sync.direct.loan import Loan


G = TypeVar("G", bound=Grant)


class LockRequest(NamedTuple):
    """The arguments of a `Lock.acquire()` that may take the direct path."""

    lock: Proxy[Any]
    timeout: Duration | None = None
    ttl: Duration | None = None
    label: str = ""


def obtain(
    cluster: ClusterBase,
    kind: Callable[[ClusterBase, Any], G],
    ask: Callable[[], Any],
    request: LockRequest | None = None,
) -> G:
    """Wait for a grant, and return it as a thread holds it. `request` describes what `ask` does.

    Call this directly, and without `*` or `**`: otherwise a signal handler can raise as it returns.
    """
    if request is not None and type(request.lock._counterpart) is Lock:  # noqa: SLF001 - its counterpart
        loan = request.lock._borrow()  # noqa: SLF001
        if loan is not None:
            return _obtain_directly(loan, ask, request)  # type: ignore[return-value]

    async def ask_one() -> dict[str, Any]:
        return {"": await ask()}

    return obtain_all(cluster, kind, ask_one)[""]


def _obtain_directly(loan: Loan, ask: Callable[[], Any], request: LockRequest) -> Grant:
    lock, timeout, ttl, label = request
    cluster, session = lock._cluster, lock._session  # noqa: SLF001 - of this package
    caller = session.process.host.local.caller
    update_request(caller, is_acquiring=True)
    direct = DirectAcquire(loan, lock._counterpart._resource, caller, timeout)  # noqa: SLF001
    try:
        counterpart = direct.send(_held.claim_options(ttl, label))
        if counterpart is not None:
            grant = Grant(cluster, counterpart, caller, loan)
            if direct.commit():
                return grant
        if direct.is_published:
            return obtain(cluster, Grant, direct.finish)
        session.back_off()
        return obtain(cluster, Grant, ask)
    except BaseException:
        direct.abandon()
        raise


def obtain_all(
    cluster: ClusterBase,
    kind: Callable[[ClusterBase, Any], G],
    ask: Callable[[], Awaitable[dict[str, Any]]],
) -> locks.Grants[G]:
    """Wait for several grants, and return them as a thread holds them."""

    obtained = locks.Grants[G]()

    async def wait() -> None:
        found, caller = await ask(), present_call().caller
        # A body that was asked to leave may need another lock to clean up, but no other job.
        is_job = any(isinstance(one, queue.Task) for one in found.values())
        if found and is_left_behind(caller) and (is_job or not shutdown.waits_for(present_call())):
            await put_back_and_exit(found.values())
        for name, counterpart in found.items():
            obtained[name] = kind(cluster, counterpart)

    async def abandon_all(_: None) -> None:
        for grant in obtained.values():
            grant.abandon(was_received=False)

    update_request(this_caller(), is_acquiring=True)
    cluster.run(wait, abandon_all)
    return obtained


def obtain_any(
    cluster: ClusterBase, what: Iterable[Any], timeout: Duration | None
) -> tuple[int, Any]:
    """Wait for the first of several things; return its position, and what it gives, as a thread
    has it.
    """
    waits = [_async_waitable(one) for one in what]
    found: tuple[int, Any] = 0, None

    async def ask() -> dict[str, Any]:
        nonlocal found
        found = await cluster.session().cluster.wait_any(*waits, timeout=timeout)
        return {"": found[1]} if isinstance(found[1], _guarded_grant.Grant) else {}

    grants = obtain_all(cluster, thread_grant, ask)
    return found[0], grants.get("", found[1])


def _async_waitable(what: Any) -> Any:
    """Return what the event loop knows a resource, or a method that waits for it, by."""
    if isinstance(what, partial):
        keywords = {name: getattr(one, "_async", one) for name, one in what.keywords.items()}
        return partial(_async_waitable(what.func), *what.args, **keywords)
    if isinstance(what, Proxy):
        return what._async  # noqa: SLF001 - what it stands for
    owner = getattr(what, "__self__", None)
    return getattr(owner._async, what.__name__) if isinstance(owner, Proxy) else what  # noqa: SLF001


def release_through(proxy: Proxy[Any], grant: object) -> None:
    """Implement `proxy.release(grant)`.

    A finalizer in the loop's thread has acquired nothing, so without an argument it releases the
    client's only grant that has no block.
    """
    if grant is None and is_in_loop():
        resource = proxy._async._resource  # noqa: SLF001 - its counterpart
        claims = [one for one in resource.client.requests.of(resource) if one.is_granted]
        bare = [one for one in claims if one.is_held and not one.has_block]
        if len(bare) != 1:
            raise NotHeld(
                f"a finalizer called release() on {proxy!r}, of which this client has {len(bare)} "
                "grants outside `with` blocks: call release() on the grant instead"
            )
        grant = _guarded_grant.Grant(bare[0])
    proxy.cluster.clean_up(lambda: proxy._async.release(counterpart_of(grant)))  # noqa: SLF001
