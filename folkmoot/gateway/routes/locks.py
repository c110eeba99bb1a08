"""Locks and semaphores."""

from functools import partial
from typing import Any

from typing_extensions import TypedDict

from folkmoot.gateway.binding import Caller, router_for
from folkmoot.gateway.leases import Options, acquire
from folkmoot.gateway.problems import Problem
from folkmoot.gateway.schemas import (
    Count,
    EffectiveSettings,
    Granted,
    GrantTtl,
    KeepPlace,
    Label,
    Lease,
    Name,
    RequestKey,
    Wait,
)

locks = router_for("locks")
semaphores = router_for("semaphores")


class Holder(TypedDict):
    """The holder of a lock or of permits."""

    token: int
    client: str
    label: str


class LockState(TypedDict):
    """A lock's holder, and the number of waiters."""

    holder: Holder | None
    waiting: int


class SemaphoreState(TypedDict):
    """A semaphore's size, the permits in use, its first holders and the number of waiters."""

    permits: int
    held: int
    holders: list[Holder]
    waiting: int


class GrantedPermits(Granted):
    """A grant. `settings` has the semaphore's actual `permits`."""

    settings: EffectiveSettings


@locks.post("/{name}/acquire")
async def acquire_lock(
    call: Caller,
    name: Name,
    wait: Wait = 0,
    ttl: GrantTtl = None,
    label: Label = "",
    lease: Lease = None,
    keep_place: KeepPlace = False,
) -> Granted:
    """Acquire a lock. Waiters are served in order."""
    request = partial(call.client.keep_open(call.cluster.lock(name)).acquire, label=label)
    options = Options(wait, ttl, lease, keep_place)
    _, granted = await acquire(call, request, options, f"lock {name!r} is held")
    return granted


@locks.get("/{name}")
async def describe_lock(call: Caller, name: Name) -> LockState:
    """Look up the holder."""
    state = await call.cluster.lock(name).describe()
    return {"holder": _holder(state.holder) if state.holder else None, "waiting": state.waiting}


@semaphores.post("/{name}/acquire")
async def acquire_permits(
    call: Caller,
    name: Name,
    permits: Count,
    count: Count = 1,
    wait: Wait = 0,
    ttl: GrantTtl = None,
    label: Label = "",
    lease: Lease = None,
    request_key: RequestKey = None,
    keep_place: KeepPlace = False,
) -> GrantedPermits:
    """Acquire `count` permits. `permits` is the most that may then be held."""
    semaphore = call.cluster.semaphore(name, permits=permits)
    request = partial(semaphore.acquire, count, label=label, request_key=request_key)
    options = Options(wait, ttl, lease, keep_place, request_key, is_exclusive=False)
    refusal = f"semaphore {name!r} has too few free permits"
    acquisition = acquire(call, request, options, refusal, permits=permits)
    (_, granted), settings = await call.gateway.resource_settings.after(acquisition, semaphore)
    return {**granted, "settings": settings}


@semaphores.get("/{name}")
async def describe_semaphore(call: Caller, name: Name) -> SemaphoreState:
    """Look up the holders. An idle semaphore exists only if it was configured."""
    if not await call.cluster.exists(name):
        raise Problem(404, "not_found", f"semaphore {name!r} is not in use")
    state = await call.cluster.semaphore(name).describe()
    holders = [_holder(party) for party in state.holders]
    return {"permits": state.size, "held": state.held, "holders": holders, "waiting": state.waiting}


def _holder(party: Any) -> Holder:
    return {"token": party.token, "client": party.client, "label": party.label}
