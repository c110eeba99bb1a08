"""Topics."""

from typing import Annotated, Any

from fastapi import Query

import folkmoot
from folkmoot.gateway.binding import Caller, router_for
from folkmoot.gateway.call import Call
from folkmoot.gateway.events import HEARTBEAT, Position, encode_event
from folkmoot.gateway.feeds import Data
from folkmoot.gateway.problems import invalid
from folkmoot.gateway.schemas import (
    Codec,
    CodecName,
    Fence,
    LastEventId,
    Name,
    Value,
    Written,
    parse_fence,
)
from folkmoot.gateway.streams import EventStream, watch_stream
from folkmoot.gateway.values import ToJson, from_json

router = router_for("topics")

_REPLAY_BYTES = 64 << 10
AGE_MAX_S = 10 * 365 * 24 * 3600

Since = Annotated[
    int | None, Query(ge=0, description="Start after this revision; 0 for all retained messages.")
]
Age = Annotated[
    float | None,
    Query(ge=0.001, le=AGE_MAX_S, description="For a new topic, seconds to keep each message."),
]
RemoveIdle = Annotated[
    bool, Query(description="With `age`, remove a new topic once it is empty and unused.")
]


def open_topic(
    call: Call, name: str, codec: CodecName | None, age: float | None, remove_idle: bool
) -> folkmoot.Topic[Any]:
    """Return a topic with this retention."""
    if age is not None:
        return call.cluster.topic(name, codec=codec, age=age, remove_idle=remove_idle)
    if remove_idle:
        raise invalid("`remove_idle` needs `age`, or the topic never empties")
    return call.cluster.topic(name, codec=codec)


@router.post("/{name}/messages")
async def publish(
    call: Caller,
    name: Name,
    body: Value,
    fence: Fence = None,
    codec: Codec = None,
    age: Age = None,
    remove_idle: RemoveIdle = False,
) -> Written:
    """Publish the body."""
    topic = call.client.keep_open(open_topic(call, name, codec, age, remove_idle))
    write = topic.publish(from_json(body), fence=parse_fence(fence))
    if age is None:
        return {"revision": await write}
    revision, _ = await call.gateway.resource_settings.after(write, topic, age=round(age, 3))
    return {"revision": revision}


@router.get("/{name}/events", response_class=EventStream)
async def subscribe(
    call: Caller,
    name: Name,
    since: Since = None,
    codec: Codec = None,
    last_event_id: LastEventId = None,
    age: Age = None,
    remove_idle: RemoveIdle = False,
) -> EventStream:
    """Stream `message` events. `ready` gives a new reader an ID, and `resync` marks a gap.

    Without `since` or Last-Event-ID, it sends `ready` and then only new messages.
    """
    source = _Messages(open_topic(call, name, codec, age, remove_idle), call.to_json)
    after = last_event_id or (None if since is None else str(since))
    return watch_stream(call, ("topic", name, codec), source, after)


class _Messages:
    """A topic as an event source. Readers that are behind replay its retained messages."""

    def __init__(self, topic: folkmoot.Topic[Any], to_json: ToJson) -> None:
        self._to_json = to_json
        self._topic = topic
        self.watch = topic.subscribe

    def describe_change(self, message: folkmoot.Message[Any]) -> tuple[str, Data]:
        return "message", {"value": self._to_json(message.value)}

    async def catch_up(self, position: Position | None) -> tuple[Position, bytes]:
        async with self._topic.subscribe() as live:
            present = Position(live.revision)
        if position is None:
            return present, encode_event("ready", present, {})
        if position > present:
            return present, encode_event("resync", present, {})
        # Query `read` for the floor, the revision up to which messages are no longer available.
        # Unlike `describe()`, it also accounts for revisions that a restore has discarded.
        resource = self._topic.cluster.client.resource(self._topic.name, "topic", 1, {})
        (floor, head, _), _ = await resource.query("read", position.revision, 1)
        newest, chunk = max(floor, head), bytearray()
        async with self._topic.subscribe(since=position.revision) as messages:
            while messages.revision < newest:
                if len(chunk) >= _REPLAY_BYTES:
                    return Position(messages.revision), bytes(chunk)
                item = await anext(messages)
                kind, data = (
                    ("resync", {})
                    if isinstance(item, folkmoot.Resync)
                    else self.describe_change(item)
                )
                chunk += encode_event(kind, Position(item.revision), data)
        return max(present, Position(messages.revision)), bytes(chunk) or HEARTBEAT
