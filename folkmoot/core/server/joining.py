"""The way of a new server into a cluster that exists: it asks at a client address to be taken in.

The leader gives it an id, and tells it what its data directory has to begin with
(core/replica/membership/changes.py); all else comes with the log. Asking again does no harm: the
cluster knows the newcomer by the id of its directory. So it is asked until the answer is there, of
whichever server answers, and of the leader that one names.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

import anyio
import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.config import NodeConfig
from folkmoot.core.diagnostics import loggers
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
    from_wire,
)
from folkmoot.core.protocol.client_frames import PROTOCOL_VERSION, FrameType, decode, encode
from folkmoot.core.protocol.identity import Identity
from folkmoot.core.protocol.levels import PROGRAM, Calls, Levels, level_of
from folkmoot.core.raft import Configuration
from folkmoot.core.raft.membership import ABANDONED_LEVEL
from folkmoot.core.server.peer import Absence
from folkmoot.core.snapshot.bootstrap import Bootstrap
from folkmoot.core.types import NodeId
from folkmoot.transport.frame import Frame
from folkmoot.transport.link import Link, Transport
from folkmoot.transport.tls_hint import with_tls_hint

log = loggers.server

ANSWER_S = 2.0
"""For so long one server is waited for."""
ANSWER_BYTES_MAX = 256 << 10
PAUSE_S = 0.05
"""Between two questions, while the leader has not committed the entry that names the newcomer."""


class Standing(enum.Enum):
    """What has become of a server that was admitted to a cluster."""

    MEMBER = enum.auto()
    """No server that was asked knows that it has left."""
    ABANDONED = enum.auto()
    """The leader abandoned its join, so it never voted, and may join again."""
    REMOVED = enum.auto()
    """An operator removed it."""
    LEFT = enum.auto()
    """One of the two, in a cluster whose feature level does not record which."""


class Elsewhere(Exception):
    """The leader is another server."""

    def __init__(self, address: str, cluster_id: bytes) -> None:
        super().__init__(address)
        self.leader = address, cluster_id


class _NoAnswer(Exception):
    """`join` has given up."""


@lazy_attrs.define(eq=False)
class _Answers:
    """What one server says."""

    leader_address: str = ""
    """Of the leader, if it is another server."""
    cluster_id: bytes = b""
    has_reply: bool = False
    result: Any = None
    error: FolkmootError | None = None
    came: anyio.Event = attrs.field(factory=anyio.Event)

    @classmethod
    def too_early(cls, link: Link) -> _Answers:
        """Somebody connects to a server that is no member yet."""
        link.close("it is about to join")
        return cls()

    def on_frames(self, link: Link, frames: list[Frame]) -> None:
        self.has_reply = True
        for frame_type, _, body in frames:
            if frame_type == FrameType.WELCOME:
                _, self.cluster_id, node_id, leader_id, address, _ = decode(frame_type, body)
                self.leader_address = address if leader_id != node_id else ""
            elif frame_type == FrameType.ADMIN_RESULT:
                _, code, result = decode(frame_type, body)
                self.result = result
                self.error = None if code is None else from_wire(code, str(result))
                self.came.set()
            elif frame_type == FrameType.REFUSED:
                self.error = from_wire(*decode(frame_type, body))
                self.came.set()

    def on_closed(self, link: Link, reason: str) -> None:
        if not self.came.is_set():
            self.error = ConnectionLost(
                with_tls_hint(reason, is_plaintext=link.identity is None, has_reply=self.has_reply)
            )
            self.came.set()


class _Callers:
    """Who connects to a newcomer while it asks. Only a member that calls it by its id counts."""

    def __init__(self, own: Identity) -> None:
        self.greeted = anyio.Event()
        self._own = own
        self._link: Link | None = None

    def accept(self, link: Link) -> _Callers:
        self.close()  # one at a time is enough: a member tries again
        self._link = link
        return self

    def close(self) -> None:
        if self._link is not None:
            self._link.close("it is about to join")

    def on_frames(self, link: Link, frames: list[Frame]) -> None:
        if any(kind == FrameType.HELLO and self._is_meant(body) for kind, _, body in frames):
            self.greeted.set()
        link.close("it is about to join")

    def _is_meant(self, hello: bytes) -> bool:
        try:
            _, role, cluster_id, _, told = decode(FrameType.HELLO, hello)
        except RemoteProtocolError:
            return False
        wanted = told.get("to") if type(told) is dict else None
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
    """Have a cluster take this server in, and return what its data directory begins with.

    Asks until it is answered. Raises NotAMember where the cluster refuses it, or has removed
    the member that this server was `before`.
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
            if before and await _standing_at(transport, address, before) is Standing.REMOVED:
                raise removed(before)
            answers = await ask_server(transport, address, question, cluster_id)
        except Elsewhere as error:  # from here, that address may lead to another cluster
            address, cluster_id = error.leader
        except (Unavailable, OtherCluster) as error:
            text = f"{address}: {error}; --join needs the client address of a running member"
            waiting.goes_on(text, anyio.current_time())
            rounds += 1
            if rounds >= len(given) and gives_up() and isinstance(error, ConnectionLost):
                raise _NoAnswer from error
            address, cluster_id = given[rounds % len(given)], b""
        except BadCommand as error:
            raise NotAMember(f"the cluster rejected the join request: {error}") from error
        else:
            if answers.result is not None:
                return identity_of(answers.result, directory_id)
            waiting.goes_on(
                "the leader has not committed the join request yet", anyio.current_time()
            )
        await anyio.sleep(PAUSE_S)


async def join_again(
    transport: Transport, config: NodeConfig, own: Identity, levels: Levels, calls: Calls
) -> Identity | None:
    """Ask as `join` does, for a newcomer that was restarted and may have been given up meanwhile.

    None: nobody answers at the given addresses, but a member calls, which still counts on it.
    """
    callers = _Callers(own)
    address = config.peer_listen or config.member().peer_address
    listener = await transport.listen(address, callers.accept, frame_bytes_max=ANSWER_BYTES_MAX)
    try:
        return await join(
            transport, config, own.directory_id, levels, calls, callers.greeted.is_set, before=own
        )
    except _NoAnswer:
        return None
    finally:
        callers.close()
        with anyio.CancelScope(shield=True):
            await listener.aclose()


async def check_free(transport: Transport, config: NodeConfig) -> None:
    """Raise ConfigError where this server could not listen: then it should not become a member."""
    own = config.member()
    for address in (
        config.client_listen or own.client_address,
        config.peer_listen or own.peer_address,
    ):
        listener = await transport.listen(address, _Answers.too_early, frame_bytes_max=1)
        await listener.aclose()


async def check_alone(transport: Transport, config: NodeConfig, cluster_id: bytes) -> None:
    """Raise NotAMember where a server that is a cluster by itself was to join another one: it was
    started without --join once.
    """
    for address in config.join.addresses.split(","):
        try:
            await ask_server(transport, address.strip(), ("status",), cluster_id)
        except OtherCluster:
            raise NotAMember(
                f"{config.data_dir} holds a single-member cluster, but {address} belongs to a "
                "different cluster: to join, use an empty data directory; to keep this cluster, "
                "omit --join"
            ) from None
        except (Elsewhere, FolkmootError):
            continue  # it may have left long ago


async def ask_standing(transport: Transport, config: NodeConfig, own: Identity) -> Standing:
    """Ask the join addresses, once each, whether this server is still a member.

    IDs are never reused, so even a lagging server's report that it has left is reliable.
    """
    for address in config.join.addresses.split(","):
        with suppress(Unavailable):
            standing = await _standing_at(transport, address.strip(), own)
            if standing is not Standing.MEMBER:
                return standing
    return Standing.MEMBER


async def _standing_at(transport: Transport, address: str, own: Identity) -> Standing:
    """Ask one server. Raises Unavailable if it may know more later."""
    try:
        status = (await ask_server(transport, address, ("status",), own.cluster_id)).result
    except Unavailable:
        raise
    except (Elsewhere, FolkmootError):
        return Standing.MEMBER
    present, members = status["configuration"], {one["node_id"] for one in status["members"]}
    was_member = own.node_id <= present.get("last_id", 0)  # 0.3.0 does not report it
    if not members or not was_member or own.node_id in members:
        return Standing.MEMBER
    if not present["committed"]:
        raise Unavailable(f"the removal of member {own.node_id} is not committed yet")
    if level_of(present["levels"], PROGRAM) < ABANDONED_LEVEL:
        return Standing.LEFT
    return Standing.ABANDONED if own.node_id in present["abandoned"] else Standing.REMOVED


def removed(own: Identity) -> NotAMember:
    """Return the error that stops a joining server that an operator has removed."""
    return NotAMember(
        f"member {own.node_id} was removed from the cluster before it had finished joining. To "
        "join again, start this server on an empty directory"
    )


async def ask_server(
    transport: Transport, address: str, question: Sequence[object], cluster_id: bytes = b""
) -> _Answers:
    """Ask one server, once. Raises Unavailable where another one should be asked."""
    operation, *arguments = question
    answers = _Answers()
    try:
        with anyio.fail_after(ANSWER_S):
            link = await transport.connect(address, answers, frame_bytes_max=ANSWER_BYTES_MAX)
            try:
                link.send(encode(FrameType.HELLO, PROTOCOL_VERSION, "client", cluster_id, 0, ""))
                link.send(encode(FrameType.ADMIN, 1, operation, arguments))
                await answers.came.wait()
            finally:
                link.close("answered")
    except TimeoutError:
        raise ConnectionLost(f"no answer within {ANSWER_S:g} s") from None
    if isinstance(answers.error, NotLeader) and answers.leader_address:
        raise Elsewhere(answers.leader_address, answers.cluster_id)
    if answers.error is not None:
        raise answers.error
    return answers


def identity_of(answer: dict[str, Any], directory_id: bytes) -> Identity:
    """Return what the data directory begins with: no members, as the log tells who they are."""
    first = Configuration(levels=answer["levels"])
    bootstrap = Bootstrap(first, answer["limits"], answer["cluster"], answer["succeeds"])
    owner = directory_id, NodeId(answer["node_id"]), bootstrap.encode()
    return Identity(*owner, answer["cluster_id"], is_founded=True)
