"""Joins a new server to an existing cluster, by sending a request to a member's client address.

The leader assigns a node ID and returns the identity for the new data directory (see
core/replica/membership/changes.py). Everything else arrives through replication.

The request is idempotent, because the cluster recognizes the server by its directory ID. It is
therefore retried until it is answered, rotating through the addresses and following redirects to
the leader.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

import anyio

from folkmoot.core.config import NodeConfig
from folkmoot.core.errors import (
    BadCommand,
    ConfigError,
    ConnectionLost,
    FolkmootError,
    NotAMember,
    NotLeader,
    OtherCluster,
    RemoteProtocolError,
    Unavailable,
)
from folkmoot.core.protocol.client_frames import FrameType, decode, hello_frame
from folkmoot.core.protocol.frame import Frame
from folkmoot.core.protocol.identity import Identity
from folkmoot.core.protocol.levels import PROGRAM, Calls, Levels, level_of
from folkmoot.core.protocol.link import Link, Transport
from folkmoot.core.raft import Configuration
from folkmoot.core.raft.membership import ABANDONED_LEVEL
from folkmoot.core.snapshot.bootstrap import Bootstrap
from folkmoot.core.types import OPERATOR_SUFFIX, NodeId
from folkmoot.runtime import loggers
from folkmoot.server.conversation import Conversation
from folkmoot.server.peer import Absence

log = loggers.server

ANSWER_S = 2.0
"""The timeout for connecting to one server and receiving its response."""
RESPONSE_BYTES_MAX = 256 << 10
PAUSE_S = 0.05
"""The delay between two join requests."""


class MembershipStatus(enum.Enum):
    """The membership status of a server that a cluster once admitted."""

    MEMBER = enum.auto()
    """None of the queried servers reports that this server has left the cluster."""
    ABANDONED = enum.auto()
    """The leader abandoned this server's join. The server never voted, so it may join again."""
    REMOVED = enum.auto()
    """An operator removed this server from the cluster."""
    LEFT = enum.auto()
    """Either ABANDONED or REMOVED. The cluster's feature level is too low to record which."""


class Elsewhere(Exception):
    """A redirect: the queried server is not the leader, but knows the leader's address."""

    def __init__(self, address: str, cluster_id: bytes) -> None:
        super().__init__(address)
        self.leader = address, cluster_id


class _NoAnswer(Exception):
    """`join` stopped retrying, because no join address responds and `gives_up` returned True."""


class _GreetingListener:
    """Listens on the peer address while a restarted server repeats its join request.

    It sets `greeted` when a HELLO is addressed to this server's cluster ID and node ID. Such a
    HELLO shows that its sender still counts this server as a member.
    """

    def __init__(self, own: Identity) -> None:
        self.greeted = anyio.Event()
        self._own = own
        self._link: Link | None = None

    def accept(self, link: Link) -> _GreetingListener:
        self.close()  # one at a time is enough: a member tries again
        self._link = link
        return self

    def close(self) -> None:
        if self._link is not None:
            self._link.close("this server has not joined the cluster yet")

    def on_frames(self, link: Link, frames: list[Frame]) -> None:
        if any(
            kind == FrameType.HELLO and self._is_for_this_server(body) for kind, _, body in frames
        ):
            self.greeted.set()
        link.close("this server has not joined the cluster yet")

    def _is_for_this_server(self, hello: bytes) -> bool:
        try:
            _, role, cluster_id, _, details = decode(FrameType.HELLO, hello)
        except RemoteProtocolError:
            return False
        wanted = details.get("to") if type(details) is dict else None
        return (role, cluster_id, wanted) == ("peer", self._own.cluster_id, self._own.node_id)

    def on_closed(self, link: Link, reason: str) -> None:
        pass


async def join(
    transport: Transport,
    config: NodeConfig,
    directory_id: bytes,
    levels: Levels,
    calls: Calls,
    gives_up: Callable[[], bool] = lambda: False,
    *,
    before: Identity | None = None,
) -> Identity:
    """Join a cluster, and return the identity for this server's data directory.

    Retries until the leader answers. Raises NotAMember if the cluster rejects the request, or has
    removed `before`, this server's previous identity.

    Once every address has been tried, a failed connection raises `_NoAnswer` if `gives_up()` is
    true. Raises ConfigError if the only join address is this server's own, or if a new server
    would store an encrypted cluster's data in plaintext.
    """
    own, wanted = config.member(), config.join
    given = [one.strip() for one in wanted.addresses.split(",")]
    given = [one for one in given if one != own.client_address]
    if not given:
        raise ConfigError(
            f"join.addresses names only this server itself, {own.client_address}: specify an "
            "existing member, or unset it to create a new cluster"
        )
    question = (
        "join",
        *(own.peer_address, own.client_address, directory_id),
        *(wanted.replaces, wanted.votes, dict(levels), dict(calls), config.cluster),
        transport.identity or "",
    )
    log.info("joining the cluster at %s", wanted.addresses)
    waiting, rounds = Absence(f"the cluster at {wanted.addresses}"), 0
    address, cluster_id = given[0], b""
    while True:
        try:
            if (
                before
                and await _standing_at(transport, address, before) is MembershipStatus.REMOVED
            ):
                raise removed(before)
            if before is None and not config.storage.keyring:
                await _check_unencrypted(transport, address, cluster_id)
            answer = await ask_server(transport, address, question, cluster_id)
        except Elsewhere as error:  # check the ID: the address may reach another cluster from here
            address, cluster_id = error.leader
        except (Unavailable, OtherCluster) as error:
            text = f"{address}: {error}; --join needs the client address of a running member"
            waiting.record_failure(text, anyio.current_time())
            rounds += 1
            if rounds >= len(given) and gives_up() and isinstance(error, ConnectionLost):
                raise _NoAnswer from error
            address, cluster_id = given[rounds % len(given)], b""
        except BadCommand as error:
            raise NotAMember(f"the cluster rejected the join request: {error}") from error
        else:
            if answer is not None:
                return identity_of(answer, directory_id)
            waiting.record_failure(
                "the leader has not committed the join request yet", anyio.current_time()
            )
        await anyio.sleep(PAUSE_S)


async def _check_unencrypted(transport: Transport, address: str, cluster_id: bytes) -> None:
    status = await ask_server(transport, address, ("status",), cluster_id)
    if key := status["storage"].get("key"):
        raise ConfigError(
            f"the cluster encrypts its data with key {key}, and this server would store it in "
            "plaintext: copy the keyring here, and set storage.keyring"
        )


async def join_again(
    transport: Transport, config: NodeConfig, own: Identity, levels: Levels, calls: Calls
) -> Identity | None:
    """Repeat the join after a restart, because the leader may have abandoned it meanwhile.

    Returns None if no join address responds but a member has connected to this server, which shows
    that the member still lists it.
    """
    greetings = _GreetingListener(own)
    address = config.peer_listen or config.member().peer_address
    listener = await transport.listen(address, greetings.accept, frame_bytes_max=RESPONSE_BYTES_MAX)
    try:
        return await join(
            transport, config, own.directory_id, levels, calls, greetings.greeted.is_set, before=own
        )
    except _NoAnswer:
        return None
    finally:
        greetings.close()
        with anyio.CancelScope(shield=True):
            await listener.aclose()


async def check_free(transport: Transport, config: NodeConfig) -> None:
    """Raise ConfigError if this server cannot listen on its client and peer addresses.

    Call this before a step that is hard to undo, such as joining a cluster or migrating the log.
    """
    own = config.member()
    for address in (
        config.client_listen or own.client_address,
        config.peer_listen or own.peer_address,
    ):
        listener = await transport.listen(address, _reject, frame_bytes_max=1)
        await listener.aclose()


def _reject(link: Link) -> Conversation:
    link.close("this server has not joined the cluster yet")
    return Conversation(ANSWER_S)


async def check_alone(
    transport: Transport, config: NodeConfig, cluster_id: bytes, succeeds: Sequence[bytes] = ()
) -> None:
    """Raise NotAMember if a single-member cluster's join addresses belong to another cluster.

    This happens when a server that was meant to join was first started without --join. The
    clusters in `succeeds` do not count, because this one was recovered from them.
    """
    for address in config.join.addresses.split(","):
        try:
            status = await ask_server(transport, address.strip(), ("status",))
            if bytes.fromhex(status["cluster_id"]) not in succeeds:
                await ask_server(transport, address.strip(), ("status",), cluster_id)
        except OtherCluster:
            raise NotAMember(
                f"{config.data_dir} holds a single-member cluster, but {address} belongs to a "
                "different cluster: to keep this cluster, omit --join; to join, use an empty data "
                "directory, which is safe only if you no longer need this cluster's data"
            ) from None
        except (Elsewhere, FolkmootError):
            continue  # the address may be outdated


async def ask_standing(transport: Transport, config: NodeConfig, own: Identity) -> MembershipStatus:
    """Ask the join addresses, once each, whether this server is still a member.

    Node IDs are never reused, so a server that has left cannot return under the same ID. A report
    that this server has left is therefore reliable, even if it comes from a lagging server.
    """
    for address in config.join.addresses.split(","):
        with suppress(Unavailable):
            standing = await _standing_at(transport, address.strip(), own)
            if standing is not MembershipStatus.MEMBER:
                return standing
    return MembershipStatus.MEMBER


async def _standing_at(transport: Transport, address: str, own: Identity) -> MembershipStatus:
    """Query one server about this server's membership. Raises Unavailable if a retry may help."""
    try:
        status = await ask_server(transport, address, ("status",), own.cluster_id)
    except Unavailable:
        raise
    except (Elsewhere, FolkmootError):
        return MembershipStatus.MEMBER
    configuration, members = status["configuration"], {one["node_id"] for one in status["members"]}
    was_member = own.node_id <= configuration["last_id"]
    if not members or not was_member or own.node_id in members:
        return MembershipStatus.MEMBER
    if not configuration["committed"]:
        raise Unavailable(f"the removal of member {own.node_id} is not committed yet")
    if level_of(configuration["levels"], PROGRAM) < ABANDONED_LEVEL:
        return MembershipStatus.LEFT
    return (
        MembershipStatus.ABANDONED
        if own.node_id in configuration["abandoned"]
        else MembershipStatus.REMOVED
    )


def removed(own: Identity) -> NotAMember:
    """Return the error that stops a joining server that an operator has removed."""
    return NotAMember(
        f"member {own.node_id} was removed from the cluster before it had finished joining. To "
        "join again, start this server on an empty directory, which is safe because the cluster "
        "no longer counts on its data"
    )


async def ask_server(
    transport: Transport, address: str, question: Sequence[Any], cluster_id: bytes = b""
) -> Any:
    """Send one admin request to one server, and return its result.

    Raises Elsewhere if the server redirects to the leader, and Unavailable if a retry or a
    different server may help. Any other error that the server reports is raised too.
    """
    connection = Conversation(ANSWER_S)
    try:
        with anyio.fail_after(ANSWER_S):
            link = await transport.connect(address, connection, frame_bytes_max=RESPONSE_BYTES_MAX)
            connection.write = link.send
            try:
                link.send(hello_frame(cluster_id, f"a server{OPERATOR_SUFFIX}", ""))
                return await connection.ask(*question)
            finally:
                link.close("answered")
    except TimeoutError:
        raise ConnectionLost(f"no answer within {ANSWER_S:g} s") from None
    except NotLeader:
        if connection.welcome is not None:
            _, its_cluster_id, node_id, leader_id, leader_address, _ = connection.welcome
            if leader_address and leader_id != node_id:
                raise Elsewhere(leader_address, its_cluster_id) from None
        raise


def identity_of(answer: dict[str, Any], directory_id: bytes) -> Identity:
    """Build the data directory's identity from the leader's response to a join request.

    The identity lists no initial members, because this server learns them through replication.
    """
    first = Configuration(levels=answer["levels"])
    bootstrap = Bootstrap(first, answer["limits"], answer["cluster"], answer["succeeds"])
    owner = directory_id, NodeId(answer["node_id"]), bootstrap.encode()
    return Identity(*owner, answer["cluster_id"], is_founded=True)
