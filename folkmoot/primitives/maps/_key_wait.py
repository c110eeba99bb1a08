"""Waiting for a key: a watch of that key, which ends at the first acceptable value."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import TYPE_CHECKING

from folkmoot.client.deadline import LAST_ANSWER_S, Deadline
from folkmoot.client.session.events import Event
from folkmoot.core.types import Duration
from folkmoot.primitives.maps.map_listing import EVENTS, read_after
from folkmoot.primitives.maps.map_machine import MapMachine
from folkmoot.primitives.watching.subscription_table import KEY, Filter
from folkmoot.primitives.watching.watch import Watch, WatchBacklog

if TYPE_CHECKING:
    from folkmoot.client.client import ResourceHandle

Accepts = Callable[[bytes], Awaitable[bool]]
"""Decides whether a stored value is the one that the caller wants."""


_State = tuple[bytes | None, int]
"""The key's value, or None if it is absent, and the revision up to which the transaction that set
it may change it again, or 0.
"""


class _KeySource:
    """Yields each state of the key."""

    events: Mapping[str, bool] = EVENTS

    def __init__(self, resource: ResourceHandle, key: str) -> None:
        self.filter: Filter = KEY, key
        self._resource = resource
        self._key = key

    def change(self, event: Event) -> _State:
        if event.kind != "set":
            return None, 0
        _, value, *until, _ = event.payload
        return value, until[0] if until else 0

    async def present(self, since: int, backlog: WatchBacklog) -> _State:
        data, index = await read_after(self._resource, since, MapMachine.get, self._key)
        backlog.take_until(index)
        return data, 0


class _KeyWatch(Watch[_State]):
    async def next_value(self) -> bytes | None:
        """Return the key's value after the next write or whole transaction.

        Returns None if the key is absent then, or if the rest of the transaction was missed.
        """
        data, until = await anext(self)
        if not until:
            return data
        rest = await self._await_events_until(until)
        if rest is None:
            return None
        return self.source.change(rest[-1])[0] if rest else data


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
        watch = _KeyWatch(resource, _KeySource(resource, key), initial=True)
        async with watch:
            while True:
                data = await watch.next_value()
                if data is not None and await accepts(data):
                    return data
