"""Locks and semaphores."""

from functools import partial
from typing import Annotated, Any

from fastapi import Query
from typing_extensions import TypedDict

from folkmoot.gateway.binding import Caller, router_for
from folkmoot.gateway.problems import Problem
from folkmoot.gateway.schemas import (
    Count,
    EffectiveSettings,
    Granted,
    GrantTtl,
    Name,
    Wait,
)

locks = router_for("locks")
semaphores = router_for("semaphores")

Label = Annotated[str, Query(max_length=64, description="Identifies the holder to operators.")]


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
    call: Caller, name: Name, wait: Wait = 0, ttl: GrantTtl = None, label: Label = ""
) -> Granted:
    """Acquire a lock. Waiters are served in order."""
    request = partial(call.cluster.lock(name).acquire, label=label)
    _, granted = await call.acquire(request, wait, ttl, f"lock {name!r} is held")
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
) -> GrantedPermits:
    """Acquire `count` permits. `permits` is the size of the semaphore, if this creates it."""
    semaphore = call.cluster.semaphore(name, permits=permits)
    request = partial(semaphore.acquire, count, label=label)
    acquisition = call.acquire(request, wait, ttl, f"semaphore {name!r} has too few free permits")
    (_, granted), settings = await call.gateway.resource_settings.after(
        acquisition, semaphore, permits=permits
    )
    return {**granted, "settings": settings}


@semaphores.get("/{name}")
async def describe_semaphore(call: Caller, name: Name) -> SemaphoreState:
    """Look up the holders. An idle semaphore exists only if it was configured."""
    # Callers share proxies, so one without `permits` could decide the size of a new semaphore.
    if not await call.cluster.exists(name):
        raise Problem(404, "not_found", f"semaphore {name!r} is not in use")
    state = await call.cluster.semaphore(name).describe()
    holders = [_holder(party) for party in state.holders]
    return {"permits": state.size, "held": state.held, "holders": holders, "waiting": state.waiting}


def _holder(party: Any) -> Holder:
    return {"token": party.token, "client": party.client, "label": party.label}
