"""Operations on a grant, by its ID."""

from typing import Annotated, Any

from fastapi import Body, Path

import folkmoot
from folkmoot.gateway.binding import Caller, router_for
from folkmoot.gateway.call import Call
from folkmoot.gateway.problems import invalid
from folkmoot.gateway.schemas import (
    Delay,
    GrantTtl,
    Validity,
    Value,
    Written,
)
from folkmoot.gateway.values import from_json

router = router_for("grants")

GrantId = Annotated[str, Path(description="The `id` that this gateway returned to this token.")]


@router.post("/{id}/renew")
async def renew_grant(call: Caller, id: GrantId, ttl: GrantTtl = None) -> Validity:
    """Get a new validity. After any error but 410, the previous one still stands."""
    leases = call.gateway.leases
    return await leases.renew(leases.find(call.client, id), ttl, call.received_at)


@router.delete("/{id}", status_code=204)
async def release_grant(call: Caller, id: GrantId) -> None:
    """Release a lock or permits, resign, deregister, or put a queue item back unprocessed."""
    lease = call.gateway.leases.find(call.client, id)
    if isinstance(lease.subject, folkmoot.Task):
        async with lease.release():
            await lease.subject.put_back()
    else:
        try:
            lease.check()
        except folkmoot.LeadershipLost as error:
            if error.cause != "transferred":  # that leader stays until this release
                raise
        finally:
            await call.gateway.leases.end(lease)
    _check_confirmed(call)


@router.post("/{id}/ack", status_code=204)
async def acknowledge_item(call: Caller, id: GrantId) -> None:
    """Remove a processed item from its queue."""
    lease = call.gateway.leases.find(call.client, id)
    task = _task(lease.subject)
    # Unlike a plain release, a transaction has a timeout and reports an unknown outcome.
    async with lease.release(), call.cluster.transaction() as transaction:
        transaction.do(task.release)


@router.post("/{id}/fail", status_code=204)
async def fail_item(
    call: Caller, id: GrantId, delay: Delay = None, retry: bool = True, reason: str = ""
) -> None:
    """Retry a queue item later. Without `retry` or remaining attempts, dead-letter it."""
    lease = call.gateway.leases.find(call.client, id)
    task = _task(lease.subject)
    async with lease.release():
        await task.fail(delay=delay, is_hopeless=not retry, reason=reason)
    _check_confirmed(call)


@router.put("/{id}/value")
async def proclaim(call: Caller, id: GrantId, body: Value) -> Written:
    """Change the value that a leader publishes."""
    term = call.gateway.leases.find(call.client, id).subject
    if not isinstance(term, folkmoot.Term):
        raise invalid("this grant is not a leadership: only a leader has a value")
    return {"revision": await term.proclaim(from_json(body))}


@router.put("/{id}/healthy", status_code=204)
async def set_health(call: Caller, id: GrantId, body: Annotated[bool, Body(strict=True)]) -> None:
    """Mark a registered instance as healthy or unhealthy."""
    registration = call.gateway.leases.find(call.client, id).subject
    if isinstance(registration, folkmoot.Grant):
        raise invalid("this grant is not a registration: only an instance has a health")
    await registration.set_healthy(body)


def _task(subject: object) -> folkmoot.Task[Any]:
    if not isinstance(subject, folkmoot.Task):
        raise invalid("this grant is not a queue item: release it with DELETE")
    return subject


def _check_confirmed(call: Call) -> None:
    """A release also returns when it gives up on the cluster."""
    if call.cluster.state is not folkmoot.ConnectionState.CONNECTED:
        raise folkmoot.OutcomeUnknown(
            "the cluster did not confirm the release: treat the grant as ended"
        )
