"""Operations on a grant, by its ID. Any gateway serves them."""

from typing import Annotated

from fastapi import Body, Path

from folkmoot.api.detached_grants import (
    DetachedRegistration,
    DetachedTask,
    DetachedTerm,
    grant_by_id,
)
from folkmoot.gateway.binding import Caller, router_for
from folkmoot.gateway.call import Call
from folkmoot.gateway.leases import capped, repeatable, validity
from folkmoot.gateway.problems import invalid
from folkmoot.gateway.schemas import (
    Delay,
    GrantTtl,
    Validity,
    Value,
    WithResult,
    Written,
)
from folkmoot.gateway.values import from_json

router = router_for("grants")

GrantId = Annotated[str, Path(description="The grant's `id`.")]


@router.post("/{id}/renew")
async def renew_grant(call: Caller, id: GrantId, ttl: GrantTtl = None) -> Validity:
    """Renew the lease of a grant that is held. After any error but 410, its validity stands."""
    grant = await grant_by_id(call.cluster, id)
    if grant.ttl is not None:
        ttl = capped(call, ttl, grant.ttl)
    with repeatable():
        await grant.renew(ttl)
    return validity(call, grant.lease, ttl)


@router.delete("/{id}", status_code=204)
async def release_grant(call: Caller, id: GrantId) -> None:
    """Release a lock or permits, resign, deregister, or put a queue item back unprocessed.

    It is safe to repeat, and returns 410 if an earlier request was applied.
    """
    await (await grant_by_id(call.cluster, id)).release()


@router.post("/{id}/ack", status_code=204)
async def acknowledge_item(call: Caller, id: GrantId, body: WithResult | None = None) -> None:
    """Remove a processed item from its queue, with its `result` if there is one.

    It is safe to repeat, and returns 410 if an earlier request was applied.
    """
    await (await _task(call, id)).acknowledge((body or WithResult()).given_result())


@router.post("/{id}/fail", status_code=204)
async def fail_item(
    call: Caller, id: GrantId, delay: Delay = None, retry: bool = True, reason: str = ""
) -> None:
    """Retry a queue item later. Without `retry` or remaining attempts, dead-letter it."""
    await (await _task(call, id)).fail(delay=delay, is_hopeless=not retry, reason=reason)


@router.put("/{id}/value")
async def proclaim(call: Caller, id: GrantId, body: Value) -> Written:
    """Change the value that a leader publishes."""
    term = await grant_by_id(call.cluster, id)
    if not isinstance(term, DetachedTerm):
        raise invalid("this grant is not a leadership: only a leader has a value")
    return {"revision": await term.proclaim(from_json(body))}


@router.put("/{id}/healthy", status_code=204)
async def set_health(call: Caller, id: GrantId, body: Annotated[bool, Body(strict=True)]) -> None:
    """Mark a registered instance as healthy or unhealthy."""
    registration = await grant_by_id(call.cluster, id)
    if not isinstance(registration, DetachedRegistration):
        raise invalid("this grant is not a registration: only an instance has a health")
    await registration.set_healthy(body)


async def _task(call: Call, id: str) -> DetachedTask:
    task = await grant_by_id(call.cluster, id)
    if not isinstance(task, DetachedTask):
        raise invalid("this grant is not a queue item: release it with DELETE")
    return task
