"""A client's connection from HELLO to its end: what is refused, and what it is told unasked."""

from __future__ import annotations

import pytest

from folkmoot.core.protocol.client_frames import PROTOCOL_VERSION, FrameType, decode, encode
from folkmoot.core.protocol.frame import FrameReader
from folkmoot.core.protocol.levels import PROGRAM_LEVEL
from folkmoot.core.replica.membership.lifecycle import MemberLifecycle
from folkmoot.core.replica.serving.connection import ClientConnection
from folkmoot.core.state.journal import DISCONNECTED, SILENT
from tests.support.core.members import Members
from tests.support.replica.links import Client, Link, served

HELLO = encode(FrameType.HELLO, PROTOCOL_VERSION, "client", b"", PROGRAM_LEVEL, "by hand")
SECRET = b"s" * 16
OPEN = encode(FrameType.OPEN_SESSION, SECRET, 1000, "by hand")


def connected(world: Members, data: bytes = b"") -> Link:
    """Connect to member 1, say this, and wait for what comes of it."""
    replica, link = world[1].replica, Link()
    connection = ClientConnection(link, replica.clients.answers.unflushed, "")
    replica.add_connection(connection)
    replica.clients.frames(connection, FrameReader(1 << 20).feed(data), world.now)
    world.run(0.1)
    return link


@pytest.mark.parametrize(
    ("data", "why"),
    [
        (OPEN, "OPEN_SESSION before HELLO"),
        (encode(FrameType.HELLO, 99, "client", b"", 0, ""), "speaks protocol version 99"),
        (
            encode(FrameType.HELLO, PROTOCOL_VERSION, "peer", b"", 0, ""),
            "members connect to the peer address",
        ),
        (
            encode(FrameType.HELLO, PROTOCOL_VERSION, "client", b"x" * 16, PROGRAM_LEVEL, ""),
            "belongs to cluster 7878",
        ),
        (HELLO + HELLO, "a second HELLO"),
        (HELLO + encode(FrameType.OPEN_SESSION, b"s", 1000, ""), "secret has 16 bytes, got 1"),
        (HELLO + OPEN + OPEN, "a connection that has a session"),
        (HELLO + encode(FrameType.KEEP_ALIVE, 5, 0, 0, 1), "this connection has session none"),
        (HELLO + encode(FrameType.READ, 1, "eventual", 0, 0, []), "consistency 'eventual'"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_frame_out_of_place_ends_the_connection_with_the_reason(data: bytes, why: str) -> None:
    link = connected(served(), data)
    *_, (kind, _, body) = FrameReader(1 << 20).feed(b"".join(link.writes))
    assert kind == FrameType.REFUSED
    assert why in decode(kind, body)[1]
    assert why in link.reason


def test_frames_for_a_session_that_has_just_ended_are_passed_over() -> None:
    world = served()
    client = Client(world)
    close = encode(FrameType.CLOSE_SESSION, client.session_id)
    client.tell(close)
    world.until(lambda: client.heard(FrameType.SESSION_ENDED))
    client.tell(encode(FrameType.KEEP_ALIVE, client.session_id, 0, 0, 1) + close)
    world.run(0.1)
    assert not client.link.reason


def test_a_drained_server_sends_its_clients_away_and_takes_no_new_ones() -> None:
    world = served()
    first, second = Client(world), Client(world)
    world[1].replica.peer_handshake.change(is_drained=True)
    first.clients.table.disconnect_sessions(1)
    assert ("drained" in first.link.reason, second.link.reason) == (True, "")
    assert "it takes no sessions" in connected(world, HELLO + OPEN).reason


def test_news_go_only_to_those_who_have_said_hello() -> None:
    world = served()
    silent, greeted = connected(world), connected(world, HELLO)
    clients = world[1].replica.clients
    greeted.writes.clear()
    world[1].replica.client_handshake.members_changed()
    world[1].replica.client_handshake.leader_changed()
    clients.table.cluster_formed()
    kinds = [kind for kind, _, _ in FrameReader(1 << 20).feed(b"".join(greeted.writes))]
    assert kinds == [FrameType.MEMBERS, FrameType.LEADER, FrameType.REFUSED]
    assert (silent.writes, silent.reason) == ([], "")


@pytest.mark.parametrize("is_connected", [True, False])
def test_the_log_says_how_the_connection_of_an_expired_session_was(is_connected: bool) -> None:
    world = served()
    connected(world, HELLO + OPEN)
    replica = world[1].replica
    ((session_id, connection),) = replica.table.by_session.items()
    if not is_connected:
        replica.table.closed(connection)
    world.run(10.0)
    (report,) = replica.multiplexer.journal.ended[session_id].reports
    assert report.what == (SILENT if is_connected else DISCONNECTED)


def test_a_server_whose_cluster_has_not_begun_does_not_call_it_another_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """That would end a client which checks this address, though it may be of its own cluster."""
    world = served()
    monkeypatch.setattr(MemberLifecycle, "cluster_id", b"")
    link = connected(
        world, encode(FrameType.HELLO, PROTOCOL_VERSION, "client", b"x" * 16, PROGRAM_LEVEL, "")
    )
    ((kind, _, body),) = FrameReader(1 << 20).feed(b"".join(link.writes))
    assert decode(kind, body)[0] == "unavailable"
