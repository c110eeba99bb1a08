"""The resources of a channel layer. Each is removed once it is empty and unused.

PREFIX/inbox/PROCESS    topic   messages and requests for one process
PREFIX/requests         map     PROCESS/ID: a copy of each request, until it is carried out
PREFIX/groups/N         map     GROUP/PROCESS!TAG or GROUP/NAME: where a group's messages go
PREFIX/named/NAME       map     the unread messages of a channel without `!`
PREFIX/parts            map     the remainder of those that exceed one value
"""

from __future__ import annotations

import asyncio
import logging
import math
import re
import secrets
import zlib
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Any, NamedTuple, TypeVar

import folkmoot
from folkmoot import Cluster, Map, Topic
from folkmoot.runtime.backend import gather_results

P = TypeVar("P")

logger = logging.getLogger("folkmoot")

TEMPORARY = (
    folkmoot.OperationTimeout,
    folkmoot.OutcomeUnknown,
    folkmoot.ResourceDeleted,
    folkmoot.SessionExpired,
    folkmoot.Unavailable,
)
RETRY_S = 1.0
KEEP_S = 1.0
GROUP_MAPS = 16
"""The number of maps over which routes are sharded. A session can own 10,000 keys per map, and
needs one key for each of its groups.
"""
PART_BYTES = 256 << 10
CONCURRENCY = 256
WARN_EVERY_S = 60.0
_PROCESS = re.compile(r"[0-9a-f]{16}-([1-9][0-9]*)")


def process_of(channel: str) -> str:
    """Return the process in a name of the form `[PREFIX.]PROCESS!LOCAL`."""
    return channel.partition("!")[0].rpartition(".")[2]


def shard_of(group: str) -> int:
    return zlib.crc32(group.encode()) % GROUP_MAPS


async def for_each(function: Callable[[P], Awaitable[object]], items: Sequence[P]) -> None:
    """Call a function concurrently with all items, then raise the first error."""
    if len(items) == 1:
        await function(items[0])
        return
    results: list[object] = []
    for start in range(0, len(items), CONCURRENCY):
        results += await gather_results(map(function, items[start : start + CONCURRENCY]))
    for result in results:
        if isinstance(result, BaseException):
            raise result


class Letter(NamedTuple):
    """An encoded message and the Unix time of its expiry."""

    deadline: float
    data: bytes

    def parts(self) -> list[bytes]:
        return [self.data[at : at + PART_BYTES] for at in range(0, len(self.data), PART_BYTES)]


class Settings(NamedTuple):
    """A layer's settings. Background tasks must not refer to the layer, or it would never close."""

    prefix: str
    expiry_s: float
    group_expiry_s: float
    capacity: int
    capacities: list[tuple[re.Pattern[str], int]]

    def capacity_of(self, channel: str) -> int:
        for pattern, capacity in self.capacities:
            if pattern.match(channel):
                return capacity
        return self.capacity


class Drops:
    """Logs each group message that skips full channels, and warns of the total once a minute."""

    def __init__(self) -> None:
        self._count = 0

    def note(self, group: str, count: int) -> None:
        logger.info("a message to group %r skipped %d full channels", group, count)
        if not self._count:
            asyncio.get_running_loop().call_later(WARN_EVERY_S, self._report, group)
        self._count += count

    def _report(self, group: str) -> None:
        logger.warning(
            "full channels lost %d group message(s) in the last minute, first in %r: raise the "
            "layer's capacity, or call group_discard() when a consumer ends",
            self._count,
            group,
        )
        self._count = 0


class Store:
    """A layer's resources in one cluster, for use in its loop."""

    def __init__(self, cluster: Cluster, settings: Settings) -> None:
        self.cluster, self.settings = cluster, settings
        self.drops = Drops()
        self._recent: dict[str, Any] = {}

    def _keep(self, key: str, proxy: P) -> P:
        """Cache a proxy or a group's routes for up to `KEEP_S`.

        Closing a resource costs a write, so it pays to keep its proxy. The time is short because
        the cluster never removes a resource that is open.
        """
        if not self._recent:
            asyncio.get_running_loop().call_later(KEEP_S, self._recent.clear)
        self._recent[key] = proxy
        return proxy

    def new_process(self) -> str:
        """Return a process name. It includes the topic's retention, so that all senders agree."""
        return f"{secrets.token_hex(8)}-{math.ceil(self.settings.expiry_s * 1000)}"

    def inbox(self, process: str) -> Topic[Any]:
        name, match = f"{self.settings.prefix}/inbox/{process}", _PROCESS.fullmatch(process)
        age = int(match[1]) / 1000 if match else self.settings.expiry_s
        topic = self.cluster.topic(name, count=10_000, bytes=32 << 20, age=age, remove_idle=True)
        return self._keep(f"inbox/{process}", topic)

    async def publish(self, process: str, value: object) -> int:
        topic: Topic[Any] | None = self._recent.get(f"inbox/{process}")
        if topic is not None:
            with suppress(folkmoot.ResourceDeleted):  # a new proxy creates it again
                return await topic.publish(value)
        return await self.inbox(process).publish(value)

    def map(self, name: str) -> Map[Any]:
        return self._keep(name, self.cluster.map(f"{self.settings.prefix}/{name}"))

    def routes(self, group: str) -> Map[Any]:
        return self.map(f"groups/{shard_of(group)}")

    async def read_routes(self, group: str) -> set[str]:
        """Return where a group's messages go: `PROCESS!`, or the name of a channel."""
        keys = await self.routes(group).keys(prefix=f"{group}/")
        routes = {"".join(key.partition("/")[2].partition("!")[:2]) for key in keys}
        self._keep(f"routes/{group}", routes)
        return routes

    def recent_process_routes(self, group: str) -> set[str]:
        return {route for route in self._recent.get(f"routes/{group}", ()) if route.endswith("!")}

    async def existing(self, kind: str) -> list[str]:
        """Return the last name component of each resource under `PREFIX/KIND/`."""
        prefix = f"{self.settings.prefix}/{kind}/"
        found = await self.cluster.resources(prefix=prefix)
        return [resource.name.removeprefix(prefix) for resource in found]
