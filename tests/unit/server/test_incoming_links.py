"""Who may connect, and who has to leave for others."""

from __future__ import annotations

from typing import Any

import pytest

from folkmoot.core.config import LimitsConfig
from folkmoot.core.protocol.client_frames import PROTOCOL_VERSION, FrameType, encode, hello_frame
from folkmoot.core.protocol.frame import FrameReader
from folkmoot.core.protocol.levels import PROGRAM_LEVEL
from folkmoot.core.replica.serving.connection_table import SPARE_MAX
from folkmoot.core.types import NodeId
from folkmoot.server import incoming_links
from folkmoot.server.incoming_links import UNIDENTIFIED_MAX, IncomingLinks
from tests.support import invariants
from tests.support.core.members import Members
from tests.support.replica.links import FakeLink
from tests.support.state.access import World

HELLO = encode(FrameType.HELLO, PROTOCOL_VERSION, "client", b"", PROGRAM_LEVEL, "test")
OPERATOR = hello_frame(b"", "ann (operator)", "")


class Link(FakeLink):
    """The server's end of a connection."""

    identity = None
    immediate = closed = False
    farewell: Any = None
    remote = "somewhere:1"
    unsent_bytes = unfinished_bytes = 0
    reason = ""
    was_aborted = False

    def close(self, reason: str = "") -> None:
        self.reason, self.closed = reason, True

    def abort(self, reason: str) -> None:
        self.reason, self.closed, self.was_aborted = reason, True, True


class Desk:
    """A server with a reception."""

    def __init__(self, connections_max: int = 3, **limits: Any) -> None:
        self.world = Members(1, limits=LimitsConfig(connections_max=connections_max, **limits))
        self.world.start()
        self.world.elect()
        self.replica = self.world[1].replica
        self.incoming = IncomingLinks(
            self.replica, self.world.limits, lambda: self.world.now, lambda: None, lambda met: None
        )

    def come(self, *data: bytes, host: str = "somewhere") -> Link:
        """A client connects, and sends."""
        link = Link()
        link.remote = f"{host}:1"
        receiver = self.incoming.accept_client(link)  # type: ignore[arg-type]
        if data and not link.closed:
            receiver.on_frames(link, FrameReader(1 << 20).feed(b"".join(data)))  # type: ignore[arg-type]
            self.world.step()
        return link

    def open_session(self, number: int, host: str = "somewhere") -> Link:
        opening = encode(FrameType.OPEN_SESSION, b"%16d" % number, 10**6, "test")
        link = self.come(HELLO, opening, host=host)
        sessions = self.replica.table.by_session
        self.world.until(lambda: any(one.link is link for one in sessions.values()))
        return link


def test_silent_connections_are_evicted_for_new_clients() -> None:
    """Reproduces newcomers that were refused while 4,096 connections had not said hello."""
    desk = Desk()
    silent = [desk.come() for _ in range(3)]
    newcomer = desk.open_session(1)
    assert [link.was_aborted for link in silent] == [True, False, False]
    assert not newcomer.closed
    for number in (2, 3):
        desk.open_session(number)
    assert all(link.closed for link in silent)
    assert len(desk.replica.table.connections) == 3


def test_a_connection_without_a_session_gives_way_and_hears_why() -> None:
    desk = Desk()
    desk.open_session(1)
    idle = desk.come(HELLO)
    desk.open_session(2)
    newcomer = desk.come()
    assert not newcomer.closed
    assert "are evicted" in idle.reason
    assert b"overloaded" in idle.writes[-1]


def test_a_server_full_of_sessions_refuses_only_the_new_client() -> None:
    desk = Desk()
    links = [desk.open_session(number) for number in range(3)]
    newcomer = desk.come(HELLO)
    assert newcomer.reason.startswith("3 clients are connected, the limit")
    assert b"overloaded" in newcomer.writes[-1]
    assert not any(link.closed for link in links)


@pytest.mark.parametrize("hello", [OPERATOR, hello_frame(b"", "folkmoot command line", "token")])
def test_operators_have_spare_connections_that_evict_nobody(hello) -> None:
    desk = Desk()
    table = desk.replica.table
    links = [desk.open_session(number) for number in range(3)]
    links += [desk.come(hello) for _ in range(SPARE_MAX)]
    assert desk.come(HELLO).closed
    assert desk.come(hello).reason.startswith("3 clients are connected, the limit")
    assert not any(link.closed for link in links)
    assert table.status()["connections"] == 3
    table.closed(next(iter(table.spares)))
    assert desk.come(HELLO).closed
    assert not desk.come(hello).closed
    invariants.check(table)


def test_an_operator_who_came_before_the_server_was_full_stays() -> None:
    desk = Desk()
    links = [desk.come(OPERATOR), *(desk.open_session(number) for number in range(3))]
    assert desk.come(HELLO).closed
    assert not any(link.closed for link in links)
    invariants.check(desk.replica.table)


@pytest.mark.parametrize("identity", ["client/root", "client/ann"])
def test_a_spare_connection_needs_the_admin_right(identity, monkeypatch) -> None:
    desk = Desk()
    for number in range(3):
        desk.open_session(number)
    desk.replica.multiplexer.sessions.policy = World().mux.sessions.policy
    monkeypatch.setattr(Link, "identity", identity)
    assert desk.come(OPERATOR).closed == (identity == "client/ann")


def test_silent_connections_beyond_the_limit_are_few_and_brief() -> None:
    desk = Desk()
    for number in range(3):
        desk.open_session(number)
    silent = [desk.come() for _ in range(incoming_links.CANDIDATES_MAX + 1)]
    operator = desk.come(OPERATOR)
    assert [link for link in silent if link.closed] == silent[:2]
    invariants.check(desk.replica.table)
    desk.incoming.run_checks(desk.world.now + incoming_links.CANDIDATE_TIMEOUT_S)
    assert all("the limit" in link.reason for link in silent)
    assert not operator.closed


def test_one_host_does_not_take_all_connections() -> None:
    """Its sessions live on, and it may resume them elsewhere."""
    desk = Desk(connections_max=5)
    crowd = [desk.open_session(number, "crowd") for number in range(5)]
    single = [desk.open_session(10 + number, "single") for number in range(2)]
    assert [link.closed for link in crowd] == [True, True, False, False, False]
    assert "full, and 4 clients come from crowd" in crowd[1].reason
    assert not any(link.closed for link in single)
    assert desk.come(HELLO, host="single").closed, "it would have as many as the other"
    assert desk.come(HELLO, host="crowd").closed
    assert len(desk.replica.multiplexer.sessions) == 7
    assert desk.replica.table.origins == {"crowd": 3, "single": 2}


def test_a_backup_that_is_being_saved_does_not_give_way(monkeypatch: pytest.MonkeyPatch) -> None:
    desk = Desk()
    operator = desk.come(HELLO)
    monkeypatch.setattr(
        desk.replica.snapshots.backups, "is_saving", lambda connection: connection.link is operator
    )
    later = [desk.come(HELLO) for _ in range(2)]
    assert not desk.come().closed
    assert [link.closed for link in (operator, *later)] == [False, True, False]


def test_strangers_at_the_members_address_are_few() -> None:
    desk = Desk()
    links = [Link() for _ in range(UNIDENTIFIED_MAX + 5)]
    for link in links:
        desk.incoming.accept_member(link)  # type: ignore[arg-type]
    assert [link.closed for link in links] == [True] * 5 + [False] * UNIDENTIFIED_MAX


def test_a_member_has_one_link_and_the_newest_counts() -> None:
    """Reproduces greeted links without number: each had a descriptor, and room for 64 MiB."""
    world = Members().with_leader()
    incoming = IncomingLinks(
        world[1].replica, world.limits, lambda: world.now, lambda: None, lambda met: None
    )
    links, receivers = [], []
    for sender in (2, 3, 2, 2):
        link = Link()
        receiver = incoming.accept_member(link)  # type: ignore[arg-type]
        hello = world[sender].replica.peer_handshake.hello(NodeId(1))
        receiver.on_frames(link, FrameReader(1 << 20).feed(hello))  # type: ignore[arg-type]
        incoming.process_member_frames(world.now)
        links.append(link)
        receivers.append(receiver)
    assert [link.closed for link in links] == [True, False, True, False]
    assert links[0].reason == "member 2 has connected again"
    assert len(incoming.members) == 2
    speaking = world[1].replica.peer_handshake.duplicates._processes
    assert speaking.keys() == {2, 3}
    receivers[-1].on_closed(links[-1], "")  # type: ignore[arg-type]
    assert speaking.keys() == {3}, "who speaks as member 2 next is no copy of it"


def test_a_connection_that_sends_no_hello_in_time_is_closed() -> None:
    desk = Desk(hello_timeout_s=2.0)
    greeted, silent = desk.come(HELLO), desk.come()
    desk.world.run(1.9)
    desk.incoming.run_checks(desk.world.now)
    assert not silent.closed
    desk.world.run(0.2)
    desk.incoming.run_checks(desk.world.now)
    assert silent.reason == "no HELLO within 2.0 s"
    assert not greeted.closed


def test_unfinished_frames_have_a_bound_for_all_clients_together(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Each may leave one frame unfinished; thousands of them would be gigabytes."""
    monkeypatch.setattr(incoming_links, "UNFINISHED_BYTES_MAX", 3_000_000)
    desk = Desk(connections_max=10)
    links = [desk.open_session(number) for number in range(5)]
    for link, size_bytes in zip(links, (10, 1_000_000, 900_000, 1_000_000, 900_000), strict=True):
        link.unfinished_bytes = size_bytes
    desk.incoming.run_checks(desk.world.now)
    assert [link.closed for link in links] == [False, True, False, False, False]
    assert "unfinished" in links[1].reason
