"""Leases: owners of several grants and keys, which one renewal covers."""

from typing import Annotated

from fastapi import Path, Query

import folkmoot
from folkmoot.api.detached_grants import LEASE_TTL_MAX_MS, LEASE_TTL_MIN_MS, lease_by_id
from folkmoot.gateway.binding import Caller, router_for
from folkmoot.gateway.call import Call
from folkmoot.gateway.leases import DEFAULT_TTL_S, repeatable, validity
from folkmoot.gateway.schemas import LEASE_PATTERN, Label, Validity

router = router_for("leases")

LeaseId = Annotated[str, Path(pattern=LEASE_PATTERN, description="The lease's `id`.")]
_TTL = Query(ge=LEASE_TTL_MIN_MS / 1000, le=LEASE_TTL_MAX_MS / 1000, description="In seconds.")


class LeaseState(Validity):
    """A lease. Keep `id` secret; `number` is what operators see."""

    id: str
    number: int
    ttl: float
    label: str


@router.post("")
async def create_lease(
    call: Caller, ttl: Annotated[float, _TTL] = DEFAULT_TTL_S, label: Label = ""
) -> LeaseState:
    """Create a lease. Pass its `id` as `lease` to acquire grants and to write keys."""
    with repeatable():
        if call.key is None:
            return _state(call, await call.cluster.lease(ttl, label=label))
        return _state(call, await call.key.create_lease(ttl, label))


@router.get("/{id}")
async def get_lease(call: Caller, id: LeaseId) -> LeaseState:
    """Look up how long a lease lasts, without renewing it."""
    with repeatable(applied="no"):
        return _state(call, await call.cluster.find_lease(id))


@router.post("/{id}/renew")
async def renew_lease(
    call: Caller, id: LeaseId, ttl: Annotated[float | None, _TTL] = None
) -> LeaseState:
    """Extend a lease and all that it owns. `ttl` applies to this renewal only."""
    lease = await lease_by_id(call.cluster, id)
    with repeatable():
        await lease.renew(ttl)
    return _state(call, lease)


@router.delete("/{id}", status_code=204)
async def revoke_lease(call: Caller, id: LeaseId) -> None:
    """End a lease: release its grants and delete its keys. It may have ended already."""
    await (await lease_by_id(call.cluster, id)).revoke()


def _state(call: Call, lease: folkmoot.Lease) -> LeaseState:
    return {
        "id": lease.id,
        "number": lease.number,
        "ttl": lease.ttl,
        "label": lease.label,
        **validity(call, lease),
    }
