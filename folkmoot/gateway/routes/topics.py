"""Topics. The servers retain their messages, so a subscription needs no feed."""

from collections.abc import AsyncGenerator
from typing import Annotated, Any

import anyio
from fastapi import Query

import folkmoot
from folkmoot.gateway.binding import Caller, router_for
from folkmoot.gateway.events import HEARTBEAT, Position, encode_event
from folkmoot.gateway.schemas import (
    Codec,
    Fence,
    LastEventId,
    Name,
    Value,
    Written,
    parse_fence,
)
from folkmoot.gateway.streams import EventStream
from folkmoot.gateway.values import from_json, to_json

router = router_for("topics")

Since = Annotated[
    int | None, Query(ge=0, description="Start after this revision; 0 for all retained messages.")
]


@router.post("/{name}/messages")
async def publish(
    call: Caller, name: Name, body: Value, fence: Fence = None, codec: Codec = None
) -> Written:
    """Publish the body."""
    topic = call.client.keep_open(call.cluster.topic(name, codec=codec))
    return {"revision": await topic.publish(from_json(body), fence=parse_fence(fence))}


@router.get("/{name}/events", response_class=EventStream)
async def subscribe(
    call: Caller,
    name: Name,
    since: Since = None,
    codec: Codec = None,
    last_event_id: LastEventId = None,
) -> EventStream:
    """Stream `ready`, then `message` events. `resync` replaces messages that are gone."""
    if last_event_id:
        since = Position.parse(last_event_id).revision
    topic = call.cluster.topic(name, codec=codec)
    return EventStream(call, _read(topic, since, call.gateway.settings.limits.heartbeat_s))


async def _read(
    topic: folkmoot.Topic[Any], since: int | None, heartbeat_s: float
) -> AsyncGenerator[bytes, None]:
    first = "ready"
    if since:
        async with topic.subscribe() as present:
            if since > present.revision:  # of another cluster, or from before a restore
                first, since = "resync", None
    async with topic.subscribe(since=since) as messages:
        yield encode_event(first, Position(messages.revision), {})
        while True:
            item = None
            with anyio.move_on_after(heartbeat_s):
                item = await anext(messages)
            if item is None:
                yield HEARTBEAT
            elif isinstance(item, folkmoot.Resync):
                yield encode_event("resync", Position(item.revision), {})
            else:
                yield encode_event(
                    "message", Position(item.revision), {"value": to_json(item.value)}
                )
