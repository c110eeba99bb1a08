"""What a server says of members that it does not reach."""

from __future__ import annotations

import random
from types import SimpleNamespace

import pytest

from folkmoot.core.errors import NotAMember, RemoteProtocolError
from folkmoot.core.protocol.client_frames import FrameType
from folkmoot.core.types import NodeId
from folkmoot.server.peer import Absence, PeerLink, Peers


def test_a_member_that_is_not_reached_is_told_of_ever_more_seldom(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """A lone server said only that it knew no leader."""
    caplog.set_level("INFO")
    absence = Absence("member 2")
    absence.record_failure("refused", 10.0)
    absence.record_success(11.0)
    assert not caplog.messages, "it was away for a moment"
    for second in range(100, 3700):
        absence.record_failure("refused", float(second))
    assert caplog.messages[:3] == [
        f"member 2 has been unreachable for {seconds} s: refused" for seconds in (2, 6, 14)
    ]
    assert len(caplog.messages) == 13
    absence.record_success(3700.0)
    assert caplog.messages[-1] == "member 2 is reachable again after 3600 s"


class Refusing:
    """A handshake that finds that the other is no member."""

    def check_certificate(self, *_: object) -> None:
        pass

    def heard_welcome(self, *_: object) -> None:
        raise NotAMember("member 3 has been removed from this cluster")


async def test_a_removed_members_welcome_fails_only_its_link() -> None:
    """Reproduces a removed server that came back, and ended those that reached it first."""
    peers = Peers(None, random.Random(1), 1.0, lambda node_id, told: None, lambda: None, {})  # type: ignore[arg-type]
    peers.peer_handshake = Refusing()  # type: ignore[assignment]
    link = PeerLink(peers, NodeId(3), "h:1")
    with pytest.raises(RemoteProtocolError, match="has been removed"):
        link.on_frames(SimpleNamespace(identity=None), [(FrameType.WELCOME, 0, b"")])
