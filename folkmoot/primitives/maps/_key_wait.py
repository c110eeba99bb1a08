"""Waiting for a key: a watch of that key, which ends at the first acceptable value."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import TYPE_CHECKING

from folkmoot.core.client.deadline import LAST_ANSWER_S, Deadline
from folkmoot.core.types import Duration
from folkmoot.primitives.maps.map_listing import EVENTS, new_value, read_after
from folkmoot.primitives.maps.map_machine import MapMachine
from folkmoot.primitives.watching.feed import WatchEvent
from folkmoot.primitives.watching.subscription_table import KEY, Filter
from folkmoot.primitives.watching.watch import Watch, WatchBacklog

if TYPE_CHECKING:
    from folkmoot.core.client.client import ResourceHandle

Accepts = Callable[[bytes], Awaitable[bool]]
"""Decides whether a stored value is the one that the caller wants."""


class _KeySource:
    """Yields `[value]` for each state of the key, or `[]` if it is absent."""

    events: Mapping[str, bool] = EVENTS

    def __init__(self, resource: ResourceHandle, key: str) -> None:
        self.filter: Filter = KEY, key
        self._resource = resource
        self._key = key

    def change(self, event: WatchEvent) -> list[bytes]:
        return [new_value(event)] if event.kind == "set" else []

    async def present(self, since: int, backlog: WatchBacklog) -> list[bytes]:
        data, index = await read_after(self._resource, since, MapMachine.get, self._key)
        backlog.take_until(index)
        return [] if data is None else [data]


async def wait_for_key(
    resource: ResourceHandle, key: str, accepts: Accepts, timeout: Duration | None, message: str
) -> bytes:
    """Wait until the key has a value for which `accepts` is true, and return that value.

    Raises OperationTimeout if the timeout expires. `message` describes the wait in that error.
    """
    left = Deadline(timeout)
    # Read first: a subscription costs two log entries, and is unnecessary if the key already has an
    # acceptable value.
    data, _ = await resource.query(MapMachine.get, key, timeout=left.seconds(LAST_ANSWER_S))
    if data is not None and await accepts(data):
        return data
    with left.limit(message, resource.client):
        async with Watch(resource, _KeySource(resource, key), initial=True) as states:
            while True:
                for data in await anext(states):
                    if await accepts(data):
                        return data
