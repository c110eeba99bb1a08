"""The routes for work queues. Those that acknowledge or fail an item are in `grants.py`."""

from functools import partial
from typing import Annotated, Any

from fastapi import Path, Query
from typing_extensions import TypedDict

import folkmoot
from folkmoot.gateway.binding import Caller, router_for
from folkmoot.gateway.leases import Options, acquire
from folkmoot.gateway.problems import Problem
from folkmoot.gateway.schemas import (
    DURATION_MAX_S,
    Codec,
    Delay,
    Fence,
    Granted,
    GrantTtl,
    KeepPlace,
    Lease,
    Name,
    Priority,
    RequestKey,
    Value,
    Wait,
    parse_fence,
)
from folkmoot.gateway.values import from_json

router = router_for("queues")

Unique = Annotated[
    str | None,
    Query(min_length=1, description="Add nothing if an item with this key waits; return its ID."),
]
Expires = Annotated[
    float | None,
    Query(gt=0, le=DURATION_MAX_S, description="Seconds within which the item must be taken."),
]
KeepResult = Annotated[
    float | None,
    Query(ge=0.001, le=DURATION_MAX_S, description="Seconds for which to keep the item's result."),
]
ItemId = Annotated[int, Path(ge=1, lt=1 << 63, description="The `item` of the queued item.")]


class Queued(TypedDict):
    """The ID of a new item."""

    item: int


class Claimed(Granted):
    """An item in progress. It is delivered again unless it is acknowledged in time."""

    item: int
    attempt: int
    value: Any
    keeps_result: bool


class ItemResult(TypedDict):
    """The result with which a worker acknowledged an item."""

    result: Any


class QueueState(TypedDict):
    """The number of items in each state, and of waiting workers."""

    ready: int
    delayed: int
    delivered: int
    dead: int
    waiting: int
    expired: int
    paused: bool


class PauseChanged(TypedDict):
    """Whether the request changed anything."""

    changed: bool


@router.post("/{name}/items")
async def put_item(
    call: Caller,
    name: Name,
    body: Value,
    priority: Priority = 0,
    delay: Delay = None,
    key: str = "",
    unique: Unique = None,
    expires: Expires = None,
    keep_result: KeepResult = None,
    fence: Fence = None,
    codec: Codec = None,
) -> Queued:
    """Add the body to a queue. Items with the same `key` are delivered one at a time.

    They keep their order. To avoid duplicates, use `unique`.
    """
    queue = call.client.keep_open(call.cluster.queue(name, codec=codec))
    item = await queue.put(
        from_json(body),
        priority=priority,
        delay=delay,
        key=key,
        unique=unique,
        expires=expires,
        keep_result=keep_result,
        fence=parse_fence(fence),
    )
    return {"item": item}


@router.get("/{name}/items/{item}/result")
async def get_result(
    call: Caller, name: Name, item: ItemId, wait: Wait = 0, codec: Codec = None
) -> ItemResult:
    """Read the result of an item that was added with `keep_result`, optionally waiting for it.

    When `wait` is over, the status is 409 `not_finished`. If there is no result to wait for, it is
    410 `no_result`, and `cause` says why.
    """
    queue = call.client.keep_open(call.cluster.queue(name, codec=codec))
    try:
        with call.client.waiters.hold(wait > 0), call.interruptible():
            return {"result": call.to_json(await queue.result(item, timeout=wait))}
    except folkmoot.OperationTimeout:
        if call.cluster.state is not folkmoot.ConnectionState.CONNECTED:
            raise
        detail = f"item {item} has not finished (wait={wait:g}): retry, or pass a longer `wait`"
        raise Problem(409, "not_finished", detail) from None


@router.post("/{name}/take")
async def take_item(
    call: Caller,
    name: Name,
    wait: Wait = 0,
    ttl: GrantTtl = None,
    codec: Codec = None,
    lease: Lease = None,
    request_key: RequestKey = None,
    keep_place: KeepPlace = False,
) -> Claimed:
    """Claim the next item."""
    queue = call.client.keep_open(call.cluster.queue(name, codec=codec))
    request = partial(queue.obtain, request_key=request_key)
    options = Options(wait, ttl, lease, keep_place, request_key, is_exclusive=False)
    refusal = f"queue {name!r} has no item ready"
    task, granted = await acquire(call, request, options, refusal, codec=codec)
    return {
        **granted,
        "item": task.id,
        "attempt": task.attempt,
        "value": call.to_json(task.value),
        "keeps_result": task.keeps_result,
    }


@router.get("/{name}")
async def describe_queue(call: Caller, name: Name) -> QueueState:
    """Count a queue's items."""
    state = await call.cluster.queue(name).status()
    return {
        "ready": state.ready,
        "delayed": state.delayed,
        "delivered": state.running,
        "dead": state.dead,
        "waiting": state.waiting,
        "expired": state.expired,
        "paused": state.paused,
    }


@router.post("/{name}/pause")
async def pause_queue(call: Caller, name: Name) -> PauseChanged:
    """Stop delivering a queue's items. They can still be added. Needs the `admin` permission."""
    return {"changed": await call.cluster.queue(name).pause()}


@router.post("/{name}/resume")
async def resume_queue(call: Caller, name: Name) -> PauseChanged:
    """Deliver a paused queue's items again. Needs the `admin` permission."""
    return {"changed": await call.cluster.queue(name).resume()}
