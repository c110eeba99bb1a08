"""Opens, writes to and closes a client's connections, as `SessionClient` directs.

The session identifies each connection by a number. Network events go into an inbox, which the
driver empties in each turn. Late events from a dropped connection are ignored.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence

import anyio
from anyio.abc import TaskGroup

from folkmoot.client.session.effects import SessionEffects
from folkmoot.client.session.own_cluster import OwnCluster
from folkmoot.client.session.session import SessionClient
from folkmoot.core.config import ClientConfig
from folkmoot.core.diagnostics.obstacles import Obstacle, obstacle_of
from folkmoot.core.errors import FolkmootError, Unavailable
from folkmoot.core.protocol.frame import Frame
from folkmoot.core.protocol.link import Link, Transport
from folkmoot.runtime import loggers, real_time
from folkmoot.runtime.cancellation.shelter import protect_task
from folkmoot.transport.tls_hint import why_closed

Inbox = deque["tuple[Connection, list[Frame] | None, str]"]
"""What happened to each connection, in order.

* (connection, [], ""): its TLS handshake began.
* (connection, [], text): it connected.
* (connection, frames, ""): it received frames.
* (connection, None, reason): it ended.
"""
_outdated_urls: set[tuple[str, ...]] = set()
"""The address lists that this process, or the parent that forked it, has reported as outdated."""


class Connection:
    """One connection attempt and the resulting link. Reports its events to the client's inbox."""

    __slots__ = (
        "_attempt",
        "_drop_reason",
        "_has_reply",
        "_inbox",
        "_take_inbox",
        "link",
        "number",
        "obstacle",
        "refusal",
        "start_failed",
    )

    def __init__(self, number: int, inbox: Inbox, take_inbox: Callable[[], None]) -> None:
        self.number = number
        self._inbox = inbox
        self._take_inbox = take_inbox
        self._drop_reason = ""
        self._has_reply = False
        self._attempt: anyio.CancelScope | None = None
        self.link: Link | None = None
        self.obstacle = Obstacle.NONE
        self.refusal: Unavailable | None = None
        """The error of a failed attempt, if the transport knows that waiting for a server will not
        help. Operations that are waiting for a session then fail with it.
        """
        self.start_failed = False
        """Whether the attempt failed because the `shared://` transport could not start a server.
        That transport chains the server's error to its own.
        """

    def attempt(self) -> anyio.CancelScope:
        """Return the attempt's cancel scope. Call this in a task, and enter the scope at once."""
        self._attempt = anyio.CancelScope()
        if self._drop_reason:
            self._attempt.cancel()
        return self._attempt

    def opened(self) -> None:
        """Report the newly opened link, if any, or close it if the attempt was dropped
        meanwhile.
        """
        if self.link is None:
            return
        if self._drop_reason:
            self.link.close(self._drop_reason)
        else:
            self._put([], self.link.remote or "link")

    def drop(self, reason: str) -> None:
        """Close the link, or cancel the attempt."""
        self._drop_reason = reason
        if self.link is not None:
            self.link.close(reason)
        elif self._attempt is not None:
            self._attempt.cancel()

    def on_handshake(self) -> None:
        """Note that the attempt has begun its TLS handshake."""
        self._put([], "")

    def on_frames(self, link: Link, frames: list[Frame]) -> None:
        """Pass received frames to the driver."""
        self._has_reply = True
        self._inbox.append((self, frames, ""))
        self._take_inbox()

    def on_closed(self, link: Link | None, reason: str) -> None:
        """Handle a closed connection or a failed connection attempt."""
        if link is not None:
            reason, self.obstacle = why_closed(link, reason, has_reply=self._has_reply)
        self._put(None, reason)

    def _put(self, frames: list[Frame] | None, text: str) -> None:
        self._inbox.append((self, frames, text))
        self._take_inbox()


class Connections:
    """All connections and connection attempts of one client."""

    def __init__(self, take_inbox: Callable[[], None]) -> None:
        self._take_inbox = take_inbox
        self.inbox: Inbox = deque()
        """The network events that `feed` has yet to process."""
        self._by_number: dict[int, Connection] = {}
        self._to_connect: list[tuple[str, Connection]] = []
        self._transport: Transport | None = None
        self._recoveries = 0
        """How many of the cluster's recoveries have been logged."""
        self._members: Sequence[str] = ()
        """The servers' addresses that were last passed to `Transport.prefetch`."""
        self.start_failure = ""
        """Why the latest attempt could not start a `shared://` server, until it is taken."""

    def feed(self, core: SessionClient, now: float) -> None:
        """Pass the events in the inbox to the session."""
        while self.inbox:
            connection, frames, text = self.inbox.popleft()
            number = connection.number
            if self._by_number.get(number) is not connection:
                continue  # the connection was dropped
            if frames:
                core.received(number, frames, now)
            elif frames is None:
                del self._by_number[number]
                core.disconnected(number, text, now, connection.obstacle)
                if connection.refusal is not None and not core.is_live:
                    core.fail_waiting(connection.refusal)
                if connection.start_failed:
                    self.start_failure = text
            elif text:
                core.connected(number, now)
            else:
                core.handshaking(number, now)

    def follow(self, core: SessionClient) -> None:
        """Act on what the session has learned of its cluster."""
        cluster = core.connector.addresses.cluster
        if cluster.members is not self._members and self._transport is not None:
            self._members = cluster.members
            self._transport.prefetch([*cluster.given, *cluster.members])
        if cluster.recoveries != self._recoveries:
            self._recoveries = cluster.recoveries
            _warn_of_recovery()
        for connection in self._by_number.values():
            if connection.link is not None:  # accept frames up to the size that a server may send
                connection.link.frame_bytes_max = core.traffic.limits.send_buffer_bytes_max

    def poll(self, core: SessionClient, now: float) -> None:
        """Report progress on incomplete frames, and warn if the client's URL is outdated."""
        cluster = core.connector.addresses.cluster
        if core.bound and not cluster.rejoining.issuperset(cluster.outdated):
            _warn_of_outdated_url(cluster)
        for number, connection in self._by_number.items():
            if connection.link is not None and (size_bytes := connection.link.unfinished_bytes):
                core.receiving(number, size_bytes, now)

    def take_start_failure(self) -> str:
        """Return and clear `start_failure`."""
        reason, self.start_failure = self.start_failure, ""
        return reason

    def send(self, frames: list[tuple[int, bytes]]) -> None:
        """Send (connection number, frame) pairs, with one write for each connection."""
        for number, data in frames if len(frames) == 1 else _joined(frames):
            connection = self._by_number.get(number)
            if connection is not None and connection.link is not None:
                connection.link.send(data)

    def perform(self, effects: SessionEffects) -> bool:
        """Close connections and queue new attempts. Return whether `start` needs to be called."""
        for number, reason in effects.disconnect:
            connection = self._by_number.pop(number, None)
            if connection is not None:
                connection.drop(reason)
        for number, address in effects.connect:
            connection = Connection(number, self.inbox, self._take_inbox)
            self._by_number[number] = connection
            self._to_connect.append((address, connection))
        return bool(self._to_connect)

    def start(self, tasks: TaskGroup, transport: Transport, config: ClientConfig) -> None:
        """Start the queued attempts. Only the driver's task may call this.

        Attempts may be queued from a link's callback, but cannot be started there. The callback
        runs outside any task, where anyio cannot detect the event loop under `asyncio.run`.
        """
        self._transport = transport
        to_connect, self._to_connect = self._to_connect, []
        for address, connection in to_connect:
            tasks.start_soon(_connect, address, connection, transport, config)

    def forget(self) -> None:
        """Forget all connections without closing them. After a fork, they belong to the parent."""
        self._by_number.clear()


def _warn_of_recovery() -> None:
    loggers.client.warning(
        "the cluster lost its quorum, and was recovered from one member's data. Acknowledged "
        "writes may be lost, finished jobs may run again, and all sessions and leases have ended. "
        "Keep this process's URL, unless the other servers rejoin at new addresses",
        extra={"folkmoot_event": "recovered"},
    )


def _warn_of_outdated_url(cluster: OwnCluster) -> None:
    if (given := tuple(cluster.given)) not in _outdated_urls:
        _outdated_urls.add(given)
        loggers.client.warning(
            "this process's URL is outdated: the cluster no longer has a member at %s. The process "
            "follows the cluster, but may not find it after a restart. Put the current members in "
            "the URL: %s",
            ", ".join(cluster.outdated),
            ",".join(sorted(cluster.members)),
            extra={"folkmoot_event": "outdated_url"},
        )


async def _connect(
    address: str, connection: Connection, transport: Transport, config: ClientConfig
) -> None:
    protect_task()
    try:
        with real_time.move_on_after(config.connect_timeout_s) as timeout, connection.attempt():
            connection.link = await transport.connect(
                address, connection, frame_bytes_max=config.limits.send_buffer_bytes_max
            )
            connection.link.immediate = True
        if timeout.cancelled_caught:
            raise TimeoutError
    except TimeoutError:
        connection.on_closed(None, f"no connection within {config.connect_timeout_s:g} s")
    except FolkmootError as error:
        connection.obstacle = obstacle_of(error)
        connection.refusal = error if type(error) is Unavailable else None
        connection.start_failed = isinstance(error.__cause__, FolkmootError)
        connection.on_closed(None, str(error))
    else:
        connection.opened()


def _joined(frames: list[tuple[int, bytes]]) -> list[tuple[int, bytes]]:
    """Concatenate the frames of each connection."""
    by_number: dict[int, list[bytes]] = {}
    for number, frame in frames:
        by_number.setdefault(number, []).append(frame)
    return [(number, b"".join(found)) for number, found in by_number.items()]
