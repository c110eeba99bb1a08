"""What a client sends on its links: there are two while it tries another server."""

from __future__ import annotations

from typing import Any

from folkmoot.client.connections import Connections
from folkmoot.client.session.effects import SessionEffects
from folkmoot.core.config import ClientConfig


class Link:
    """The client's end of a connection."""

    def __init__(self) -> None:
        self.written: list[bytes] = []

    def send(self, data: bytes) -> None:
        self.written.append(data)


class Tasks:
    """Whoever runs the attempts to connect: all succeed at once."""

    def __init__(self) -> None:
        self.links: list[Link] = []

    def start_soon(self, attempt: Any, address: str, connection: Any, *_: Any) -> None:
        connection.link = Link()
        self.links.append(connection.link)


def test_frames_for_two_servers_leave_with_one_write_to_each() -> None:
    connections, tasks = Connections(lambda: None), Tasks()
    wanted = SessionEffects()
    wanted.connect += [(1, "a:1"), (2, "b:1")]
    assert connections.perform(wanted)
    connections.start(tasks, None, ClientConfig())  # type: ignore[arg-type]
    connections.send([(1, b"a"), (2, b"b"), (1, b"c"), (3, b"to nobody"), (2, b"d")])
    assert [link.written for link in tasks.links] == [[b"ac"], [b"bd"]]
