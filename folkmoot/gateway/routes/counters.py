"""Counters."""

from typing import Annotated

from fastapi import Body
from typing_extensions import TypedDict

import folkmoot
from folkmoot.gateway.binding import Caller, router_for
from folkmoot.gateway.feeds import Source
from folkmoot.gateway.schemas import (
    Fence,
    Integer,
    LastEventId,
    Name,
    parse_fence,
)
from folkmoot.gateway.streams import EventStream, watch_stream
from folkmoot.gateway.values import from_json

router = router_for("counters")


class Reading(TypedDict):
    """A counter's value."""

    value: Integer


@router.post("/{name}/add")
async def add_to_counter(call: Caller, name: Name, by: int = 1, fence: Fence = None) -> Reading:
    """Add to a counter, and return its new value."""
    counter = call.client.keep_open(call.cluster.counter(name))
    return {"value": call.to_json(await counter.add(by, fence=parse_fence(fence)))}


@router.get("/{name}")
async def get_counter(call: Caller, name: Name) -> Reading:
    """Read a counter. It starts at 0."""
    return {"value": call.to_json(await call.cluster.counter(name).get())}


@router.put("/{name}")
async def set_counter(
    call: Caller,
    name: Name,
    body: Annotated[Integer, Body()],
    if_value: int | None = None,
    fence: Fence = None,
) -> Reading:
    """Set a counter to the body, optionally only if it equals `if_value`."""
    counter, value = call.client.keep_open(call.cluster.counter(name)), from_json(body)
    if if_value is None:
        await counter.set(value, fence=parse_fence(fence))
    elif not await counter.compare_and_set(if_value, value, fence=parse_fence(fence)):
        raise folkmoot.ConditionFailed(f"counter {name!r} is not {if_value}: read it again")
    return {"value": call.to_json(value)}


@router.get("/{name}/events", response_class=EventStream)
async def watch_counter(call: Caller, name: Name, last_event_id: LastEventId = None) -> EventStream:
    """Stream `resync` and `set` events."""
    to_json = call.to_json
    source = Source.of(
        call.cluster.counter(name).watch,
        lambda change: ("set", {"value": to_json(change.value)}),
        lambda value: {"value": to_json(value)},
    )
    return watch_stream(call, ("counter", name), source, last_event_id)
