"""Service registries."""

from functools import partial
from typing import Annotated, Any

from fastapi import Path
from pydantic import BaseModel, Field
from typing_extensions import TypedDict

import folkmoot
from folkmoot.api.detached_grants import DetachedGrant, detach_registration
from folkmoot.gateway.binding import Caller, router_for
from folkmoot.gateway.feeds import Data, Source
from folkmoot.gateway.leases import Acquisition, Options
from folkmoot.gateway.schemas import (
    GrantTtl,
    LastEventId,
    Lease,
    Leased,
    Name,
)
from folkmoot.gateway.streams import EventStream, watch_stream
from folkmoot.gateway.values import ToJson, from_json

router = router_for("registries")

Service = Annotated[str, Path(min_length=1, description="The service name.")]


class NewInstance(BaseModel, extra="forbid", strict=True):
    """An instance to register."""

    address: str
    metadata: dict[str, Any] = Field(default_factory=dict)


class Instance(TypedDict):
    """A registered instance."""

    address: str
    metadata: dict[str, Any]
    healthy: bool


class Instances(TypedDict):
    """The instances of a service."""

    instances: list[Instance]


class Services(TypedDict):
    """The services that have an instance."""

    services: list[str]


@router.post("/{name}/services/{service}")
async def register(
    call: Caller,
    name: Name,
    service: Service,
    body: NewInstance,
    ttl: GrantTtl = None,
    lease: Lease = None,
) -> Leased:
    """List an instance for as long as its grant is renewed.

    Registering excludes no one, so the grant has no `fence` or `token`. With `lease`, repeating the
    request returns the same grant.
    """
    metadata = {key: from_json(value) for key, value in body.metadata.items()}
    registry = call.client.keep_open(call.cluster.registry(name))

    async def obtain(owner: folkmoot.Lease, _: float) -> None:
        await registry.register(service, body.address, metadata, lease=owner).obtain()

    def detach(_: None, owner: folkmoot.Lease, ttl_s: float | None) -> DetachedGrant:
        return detach_registration(call.cluster, name, service, body.address, owner, ttl_s)

    _, leased = await Acquisition(call, Options(0, ttl, lease), obtain, detach).run()
    return leased


@router.get("/{name}/services/{service}")
async def list_instances(
    call: Caller, name: Name, service: Service, unhealthy: bool = False
) -> Instances:
    """List the healthy instances of a service, or with `unhealthy` all of them."""
    found = await call.cluster.registry(name).instances(service, unhealthy=unhealthy)
    return {"instances": [_instance(call.to_json, one) for one in found]}


@router.get("/{name}")
async def list_services(call: Caller, name: Name) -> Services:
    """List the services."""
    return {"services": await call.cluster.registry(name).services()}


@router.get("/{name}/services/{service}/events", response_class=EventStream)
async def watch_service(
    call: Caller, name: Name, service: Service, last_event_id: LastEventId = None
) -> EventStream:
    """Stream `resync`, `set` and `deleted` events. `key` identifies an instance."""
    watch = partial(call.cluster.registry(name).watch, service)
    source = Source.of(watch, partial(_change, call.to_json), partial(_state, call.to_json))
    return watch_stream(call, ("registry", name, service), source, last_event_id)


def _instance(to_json: ToJson, instance: folkmoot.Instance) -> Instance:
    metadata = {key: to_json(value) for key, value in instance.metadata.items()}
    return {"address": instance.address, "metadata": metadata, "healthy": instance.is_healthy}


def _state(to_json: ToJson, found: dict[str, object]) -> Data:
    return {
        "instances": [
            {"key": key, **_instance(to_json, one)}
            for key, one in found.items()
            if isinstance(one, folkmoot.Instance)
        ]
    }


def _change(
    to_json: ToJson, change: folkmoot.Changed[Any] | folkmoot.Deleted[Any]
) -> tuple[str, Data]:
    if isinstance(change, folkmoot.Changed) and isinstance(change.value, folkmoot.Instance):
        return "set", {"key": change.key, **_instance(to_json, change.value)}
    return "deleted", {"key": change.key}
