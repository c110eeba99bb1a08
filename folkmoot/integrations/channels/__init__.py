"""A channel layer for Django Channels.

    CHANNEL_LAYERS = {"default": {"BACKEND": "folkmoot.integrations.channels.ChannelLayer"}}

Each receiving process has a topic, and keeps the groups of its own channels in memory. The cluster
records only which processes are in a group, so a group send is one read and one write per process.
"""

from __future__ import annotations

import asyncio
import os
import re
from collections.abc import Mapping
from typing import Any

import msgpack
from channels import exceptions
from channels.layers import BaseChannelLayer

import folkmoot.sync
from folkmoot import Cluster, ConnectionState, UsageError
from folkmoot.integrations import django
from folkmoot.integrations._bridge import Bridge, name_prefix, positive
from folkmoot.integrations._url import find_url
from folkmoot.integrations.channels._router import Router
from folkmoot.integrations.channels._store import RETRY_S, TEMPORARY, Settings, Store

_MESSAGE_BYTES_MAX = 4 << 20
"""The specification requires 1 MB of JSON, and a list of floats is over twice that in msgpack."""


class _ForeignChannel(UsageError, AssertionError):
    """Raised on receiving from another process's channel.

    It is also an AssertionError, which is what `channels_redis` raises.
    """


class ChannelLayer(BaseChannelLayer):  # type: ignore[misc]
    """A channel layer with groups and flush, which any thread's asyncio loop can use.

    It connects on first use, and again in each forked worker.

    Args:
        url: The cluster. The default is `FOLKMOOT_URL`, from the environment or Django's settings.
        prefix: The first component of its resource names.
        expiry: Seconds until an unread message is dropped.
        group_expiry: Seconds that a membership lasts after the latest `group_add()`.
        capacity: Maximum number of unread messages in a channel.
        channel_capacity: Other capacities, by glob or compiled pattern of the channel name.
        timeout: Seconds allowed for each call except `receive()`. Once there has been no server
            for this long, those calls fail at once.
        tls: As for `folkmoot.open()`.
        token: As for `folkmoot.open()`.

    Raises:
        UsageError: There is no URL, or a setting is invalid.
    """

    MAX_NAME_LENGTH = 101  # exclusive, and the specification requires 100
    ChannelFull = exceptions.ChannelFull
    MessageTooLarge = exceptions.MessageTooLarge

    def __init__(
        self,
        url: str | None = None,
        *,
        prefix: str = "channels",
        expiry: float = 60,
        group_expiry: float = 86400,
        capacity: int = 100,
        channel_capacity: Mapping[str | re.Pattern[str], int] | None = None,
        timeout: float = 30,
        tls: str | os.PathLike[str] | None = "",
        token: str = "",
    ) -> None:
        capacities = self.compile_capacities(channel_capacity or {})
        for _, value in capacities:
            positive("channel_capacity", value)
        super().__init__(positive("expiry", expiry), positive("capacity", capacity), capacities)
        self.group_expiry = positive("group_expiry", group_expiry)
        self.extensions = ["groups", "flush"]
        prefix = name_prefix("prefix", prefix)
        self._settings = Settings(prefix, expiry, group_expiry, capacity, capacities)
        found = find_url(url)
        cluster = folkmoot.sync.open(found, tls=tls, token=token, require_url=True)
        self._bridge = Bridge(cluster, timeout)
        if found and self._bridge.cluster.is_embedded and found == find_url():
            # Reuse Django's cluster, because an embedded directory can be opened only once.
            self._bridge = Bridge(django.cluster(), timeout)
        self._routers: dict[Cluster, Router] = {}

    def _router(self, cluster: Cluster) -> Router:
        """Return the cluster's `Router`. Call this in the cluster's event loop.

        Each fork and each isolated test has its own cluster, and therefore its own router.
        """
        if cluster not in self._routers:
            for closed in [one for one in self._routers if one.state is ConnectionState.CLOSED]:
                del self._routers[closed]
            self._routers[cluster] = Router(Store(cluster, self._settings))
        return self._routers[cluster]

    async def new_channel(self, prefix: str = "specific") -> str:
        """Return the name of a new channel that only this process can read."""
        router = self._routers.get(self._bridge.cluster)
        if router is not None and router.inbox.is_open:
            inbox = router.inbox
        else:
            inbox = await self._bridge.call(lambda cluster: self._router(cluster).inbox.open())
        channel = inbox.new_channel(prefix)
        self.require_valid_channel_name(channel)
        return channel

    async def send(self, channel: str, message: dict[str, Any]) -> None:
        """Send a message to a channel.

        Raises:
            ChannelFull: The channel is full. If it belongs to another process, that process logs
                and drops the message instead.
            MessageTooLarge: The encoded message exceeds 4 MiB.
        """
        self.require_valid_channel_name(channel)
        data = _encode(message)
        if not await self._bridge.call(lambda cluster: self._router(cluster).send(channel, data)):
            raise self.ChannelFull(
                f"channel {channel!r} is full (capacity={self.get_capacity(channel)}): retry "
                "later, or raise the capacity"
            )

    async def receive(self, channel: str) -> dict[str, Any]:
        """Wait for a channel's next message, through any outage. Cancelling consumes nothing.

        A name that ends with `!` reads all channels that start with it.
        """
        self.require_valid_channel_name(channel)
        if "!" not in channel:
            return _decode(await self._receive_named(channel))
        router = self._routers.get(self._bridge.cluster)
        if router is None or not router.inbox.owns(channel):
            raise _ForeignChannel(
                f"channel {channel!r} belongs to another process or layer: receive from a name "
                "that new_channel() returned here"
            )
        return _decode(await router.inbox.buffers.get(channel))

    async def _receive_named(self, channel: str) -> bytes:
        while True:
            router = self._routers.get(self._bridge.cluster)
            if router is not None and (data := router.named.claim(channel)) is not None:
                return data
            try:
                if not await self._bridge.call(
                    lambda one: self._router(one).named.fetch(channel),
                    lambda one, fetched: self._router(one).named.put_back(channel, fetched),
                ):
                    await self._bridge.wait(lambda one: self._router(one).named.wait(channel))
            except TEMPORARY:
                await asyncio.sleep(RETRY_S)

    async def group_add(self, group: str, channel: str) -> None:
        """Add any process's channel to a group, or renew its membership."""
        self.require_valid_group_name(group)
        self.require_valid_channel_name(channel)
        await self._bridge.call(
            lambda cluster: self._router(cluster).add(group, channel),
            around=lambda cluster: self._router(cluster).changing(group, channel),
        )

    async def group_discard(self, group: str, channel: str) -> None:
        """Remove a channel from a group, if it is a member."""
        self.require_valid_group_name(group)
        self.require_valid_channel_name(channel)
        await self._bridge.call(
            lambda cluster: self._router(cluster).discard(group, channel),
            around=lambda cluster: self._router(cluster).leaving(group, channel),
        )

    async def group_send(self, group: str, message: dict[str, Any]) -> None:
        """Send a message to each member of a group that is not full.

        It follows every `group_add()` and `group_discard()` of that group that has begun here.
        """
        self.require_valid_group_name(group)
        data = _encode(message)
        await self._bridge.call(lambda cluster: self._router(cluster).broadcast(group, data))

    async def flush(self) -> None:
        """Delete all messages and groups, and wait until every connected process has done so."""
        await self._bridge.call(lambda cluster: self._router(cluster).flush())

    async def close(self) -> None:
        """Do nothing: all loops share one connection, which lasts as long as the layer."""

    close_pools = close


def _encode(message: object) -> bytes:
    if not isinstance(message, dict):
        raise TypeError(f"a channel message must be a dict, not {type(message).__name__}")
    data: bytes = msgpack.packb(message)
    if len(data) > _MESSAGE_BYTES_MAX:
        raise exceptions.MessageTooLarge(
            f"the message has {len(data):,} bytes, and the limit is {_MESSAGE_BYTES_MAX:,}: "
            "split it, or send a reference to the data"
        )
    try:
        _decode(data)  # fail in the sender, or the error would end every receiving consumer
    except TypeError as error:
        raise TypeError(f"a channel message needs strings as dict keys: {error}") from None
    return data


def _decode(data: bytes) -> dict[str, Any]:
    message: dict[str, Any] = msgpack.unpackb(data, strict_map_key=False)
    return message
