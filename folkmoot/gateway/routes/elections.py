"""Leader elections."""

from functools import partial
from typing import Any

from typing_extensions import TypedDict

import folkmoot
from folkmoot.gateway.binding import Caller, router_for
from folkmoot.gateway.feeds import Data, Source
from folkmoot.gateway.leases import Options, acquire
from folkmoot.gateway.schemas import (
    Codec,
    Granted,
    GrantTtl,
    KeepPlace,
    LastEventId,
    Lease,
    Name,
    Priority,
    Value,
    Wait,
)
from folkmoot.gateway.streams import EventStream, watch_stream
from folkmoot.gateway.values import ToJson, from_json

router = router_for("elections")


class Leader(TypedDict):
    """A leader, and the value that it publishes."""

    token: int
    value: Any
    client: str


class ElectionState(TypedDict):
    """The current leader, if any."""

    leader: Leader | None


@router.post("/{name}/campaign")
async def campaign(
    call: Caller,
    name: Name,
    body: Value = None,
    priority: Priority = 0,
    wait: Wait = 0,
    ttl: GrantTtl = None,
    codec: Codec = None,
    lease: Lease = None,
    keep_place: KeepPlace = False,
) -> Granted:
    """Become the leader. The optional body is the value to publish, such as an address."""
    election = call.client.keep_open(call.cluster.election(name, codec=codec))
    request = partial(election.acquire, value=from_json(body), priority=priority)
    options = Options(wait, ttl, lease, keep_place)
    refusal = f"election {name!r} has another leader"
    _, granted = await acquire(call, request, options, refusal, codec=codec)
    return granted


@router.get("/{name}")
async def get_leader(call: Caller, name: Name, codec: Codec = None) -> ElectionState:
    """Look up the leader."""
    return {
        "leader": _leader(call.to_json, await call.cluster.election(name, codec=codec).leader())
    }


@router.get("/{name}/events", response_class=EventStream)
async def watch_leader(
    call: Caller, name: Name, codec: Codec = None, last_event_id: LastEventId = None
) -> EventStream:
    """Stream `resync`, `elected`, `proclaimed` and `vacant` events. Each has `leader`."""
    watch = call.cluster.election(name, codec=codec).watch
    to_json = call.to_json
    source = Source.of(
        watch, partial(_change, to_json), lambda leader: {"leader": _leader(to_json, leader)}
    )
    return watch_stream(call, ("election", name, codec), source, last_event_id)


def _leader(to_json: ToJson, leader: folkmoot.Leader[Any] | None) -> Leader | None:
    if leader is None:
        return None
    return {"token": leader.token, "value": to_json(leader.value), "client": leader.client}


def _change(
    to_json: ToJson,
    change: folkmoot.Elected[Any] | folkmoot.Proclaimed[Any] | folkmoot.Vacant,
) -> tuple[str, Data]:
    if isinstance(change, folkmoot.Vacant):
        return "vacant", {"leader": None, "cause": change.cause}
    kind = "elected" if isinstance(change, folkmoot.Elected) else "proclaimed"
    return kind, {"leader": _leader(to_json, change.leader)}
