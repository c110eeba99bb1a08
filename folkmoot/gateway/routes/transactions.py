"""Transactions: a list of writes, of which all or none are applied."""

from collections.abc import Callable
from functools import partial
from typing import Annotated, Any, Literal

from fastapi import Body
from pydantic import BaseModel, Field
from typing_extensions import TypedDict

import folkmoot
from folkmoot.api.detached_grants import DetachedTask, grant_by_id, is_loss
from folkmoot.gateway.binding import Caller, router_for
from folkmoot.gateway.call import Call
from folkmoot.gateway.leases import named_lease
from folkmoot.gateway.problems import Problem, grant_lost, invalid, problem_of
from folkmoot.gateway.routes.limiters import permits_of
from folkmoot.gateway.routes.topics import AGE_MAX_S, open_topic
from folkmoot.gateway.schemas import (
    DURATION_MAX_S,
    LEASE_PATTERN,
    CodecName,
    Fence,
    Integer,
    WithResult,
    parse_fence,
)
from folkmoot.gateway.settings import OPERATIONS_MAX
from folkmoot.gateway.values import from_json

router = router_for("transactions")

Version = Annotated[int, Field(ge=0, description="The required version; 0 requires absence.")]
Seconds = Annotated[float, Field(gt=0, le=DURATION_MAX_S)]
LeaseId = Annotated[str, Field(pattern=LEASE_PATTERN, description="The lease that will own it.")]


class _Named(BaseModel, extra="forbid", strict=True):
    name: Annotated[str, Field(min_length=1)]


class _Versioned(_Named):
    # Null is refused, because it may come from a failed look-up.
    if_version: Version = Field(default_factory=int)

    def conditions(self) -> dict[str, Any]:
        """Return the conditions that the request has, as arguments for the write."""
        return {"if_version": self.if_version} if "if_version" in self.model_fields_set else {}


class _WithValue(_Named):
    value: Any
    codec: CodecName | None = None


class _Deletion(_Versioned):
    if_value: Any = None
    codec: CodecName | None = None

    def conditions(self) -> dict[str, Any]:
        """Return the arguments for `delete()`. An `if_value` of null compares with null."""
        given = (
            {"if_value": from_json(self.if_value)} if "if_value" in self.model_fields_set else {}
        )
        return super().conditions() | given


class MapSet(_Versioned, _WithValue):
    """Set a key. The result is its version."""

    op: Literal["map.set"]
    key: str
    ttl: Seconds | None = None
    lease: LeaseId | None = None


class MapDelete(_Deletion):
    """Delete a key, which must exist. The result is the revision."""

    op: Literal["map.delete"]
    key: str


class MapDeleteMany(_Named):
    """Delete the keys that exist. The result is their number."""

    op: Literal["map.delete_many"]
    keys: list[str]


class MapCheck(_Named):
    """Require a key's version. The result is null."""

    op: Literal["map.check"]
    key: str
    if_version: Version


class ValueSet(_Versioned, _WithValue):
    """Set a value. The result is its version."""

    op: Literal["value.set"]
    ttl: Seconds | None = None
    lease: LeaseId | None = None


class ValueDelete(_Deletion):
    """Unset a value, which must be set. The result is true."""

    op: Literal["value.delete"]


class CounterAdd(_Named):
    """Add to a counter. The result is its new value."""

    op: Literal["counter.add"]
    by: Integer = 1


class CounterSet(_Named):
    """Set a counter. The result is the revision."""

    op: Literal["counter.set"]
    value: Integer


class TopicPublish(_WithValue):
    """Publish a message. The result is its revision."""

    op: Literal["topic.publish"]
    age: Annotated[float, Field(ge=0.001, le=AGE_MAX_S)] | None = None
    remove_idle: bool = False


class QueuePut(_WithValue):
    """Add an item. The result is its ID."""

    op: Literal["queue.put"]
    priority: int = 0
    delay: Annotated[float, Field(ge=-DURATION_MAX_S, le=DURATION_MAX_S)] = 0
    key: str = ""
    unique: Annotated[str, Field(min_length=1)] | None = None
    expires: Annotated[float, Field(gt=0, le=DURATION_MAX_S)] | None = None
    keep_result: Annotated[float, Field(ge=0.001, le=DURATION_MAX_S)] | None = None


class LimiterAcquire(_Named):
    """Take permits that are available now. The result is as for `rate-limiters/NAME/acquire`."""

    op: Literal["rate_limiter.acquire"]
    rate: Annotated[float, Field(gt=0, le=1 << 53)]
    per: Seconds | None = None
    burst: int | None = None
    window: Literal["day", "month"] | Seconds | None = None
    timezone: Annotated[str, Field(max_length=64)] | None = None
    count: int = 1


class QueueAck(WithResult):
    """Acknowledge an item, by the ID of its grant. The result is null."""

    op: Literal["queue.ack"]
    id: str


Write = (
    MapSet
    | MapDelete
    | MapDeleteMany
    | MapCheck
    | ValueSet
    | ValueDelete
    | CounterAdd
    | CounterSet
    | TopicPublish
    | QueuePut
    | LimiterAcquire
)
Operations = Annotated[
    list[Annotated[Write | QueueAck, Field(discriminator="op")]],
    Body(min_length=1, max_length=OPERATIONS_MAX),
]


class Committed(TypedDict):
    """The result of each operation, in order."""

    results: list[Any]


@router.post("")
async def commit(call: Caller, body: Operations, fence: Fence = None) -> Committed:
    """Apply all operations or none. A problem's `operation` is the index of the rejected one.

    Deleting a missing key or value is rejected with 409 `not_done`.

    Maps, values, counters, topics, queues and rate limiters can take part, and `queue.ack`
    acknowledges an item by its grant's `id`.
    """
    tasks = await _acknowledged_tasks(call, body)
    methods = [
        tasks[one.id].acknowledgement(one.given_result())
        if isinstance(one, QueueAck)
        else await _method(call, one)
        for one in body
    ]
    outcomes: list[folkmoot.Outcome[Any]] = []
    try:
        async with call.cluster.transaction() as transaction:
            if fence is not None:
                transaction.require(parse_fence(fence))
            outcomes += map(transaction.do, methods)
    except (folkmoot.CommandError, folkmoot.LeaseLost, folkmoot.RateLimited) as error:
        raise _rejection(error, body, outcomes) from None
    for task in tasks.values():
        task.finished()
    return {"results": [_result(call, outcome.value) for outcome in outcomes]}


def _result(call: Call, value: object) -> object:
    return permits_of(value) if isinstance(value, folkmoot.Allowance) else call.to_json(value)


async def _acknowledged_tasks(call: Call, operations: Operations) -> dict[str, DetachedTask]:
    tasks: dict[str, DetachedTask] = {}
    for id in (one.id for one in operations if isinstance(one, QueueAck)):
        task = await grant_by_id(call.cluster, id)
        if id in tasks or not isinstance(task, DetachedTask):
            raise invalid("each queue.ack needs the grant ID of a different queue item")
        tasks[id] = task
    return tasks


async def _method(call: Call, write: Write) -> Callable[[], Any]:
    """Return the proxy method that performs `write`, with its arguments bound."""
    cluster, lease = call.cluster, await named_lease(call, getattr(write, "lease", None))
    name, codec = write.name, getattr(write, "codec", None)
    value = from_json(getattr(write, "value", None))
    match write:
        case MapSet(key=key, ttl=ttl):
            set_key = cluster.map(name, codec=codec).set
            return partial(set_key, key, value, ttl=ttl, lease=lease, **write.conditions())
        case MapDelete():
            return partial(cluster.map(name, codec=codec).delete, write.key, **write.conditions())
        case MapDeleteMany():
            return partial(cluster.map(name).delete_many, write.keys)
        case MapCheck():
            return partial(cluster.map(name).check, write.key, if_version=write.if_version)
        case ValueSet(ttl=ttl):
            set_value = cluster.value(name, codec=codec).set
            return partial(set_value, value, ttl=ttl, lease=lease, **write.conditions())
        case ValueDelete():
            return partial(cluster.value(name, codec=codec).delete, **write.conditions())
        case CounterAdd():
            return partial(cluster.counter(name).add, from_json(write.by))
        case CounterSet():
            return partial(cluster.counter(name).set, value)
        case TopicPublish():
            topic = open_topic(call, name, codec, write.age, write.remove_idle)
            return partial(topic.publish, value)
        case LimiterAcquire():
            limit = write.model_dump(exclude={"op", "count"})
            return partial(cluster.rate_limiter(**limit).acquire_nowait, write.count)
        case QueuePut():
            put = cluster.queue(name, codec=codec).put
            put = partial(
                put, unique=write.unique, expires=write.expires, keep_result=write.keep_result
            )
            return partial(put, value, priority=write.priority, delay=write.delay, key=write.key)


def _rejection(
    error: Exception, operations: Operations, outcomes: list[folkmoot.Outcome[Any]]
) -> Problem:
    problem = problem_of(error)
    for index, outcome in enumerate(outcomes):
        try:
            _ = outcome.value
        except folkmoot.FolkmootError as own:
            if own is error:
                if isinstance(operations[index], QueueAck) and is_loss(error):
                    problem = grant_lost("the queue item is no longer held")
                problem.document["operation"] = index
                break
    return problem
