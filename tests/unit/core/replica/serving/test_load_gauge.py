"""A server clears the flag of a latency probe whenever requests may queue there."""

import pytest

from folkmoot.core.protocol.client_frames import PROBE, FrameType, encode
from tests.support.replica.links import Client, put, served


def is_flag_kept(client, number):
    client.tell(encode(FrameType.KEEP_ALIVE, client.session_id, 0, 0, number | PROBE))
    client.world.until(lambda: len(client.heard(FrameType.KEPT)) == number)
    return client.heard(FrameType.KEPT)[-1][0] == number | PROBE


@pytest.mark.parametrize("load", ["idle", "busy", "blocked", "crowded"])
def test_only_a_server_without_a_backlog_returns_the_flag(load):
    client = Client(served(**({"session_window_bytes": 4096} if load == "blocked" else {})))
    replica = client.world[1].replica
    assert not is_flag_kept(client, 1), "the server has no sample of its load yet"
    client.world.run(0.5)
    if load == "busy":
        replica.counts.turn_took(0.6)
    elif load != "idle":
        if load == "crowded":
            replica.outstanding.pace(1, 1.0)
        client.send(*(client.commands(put(3000)) for _ in range(100)))
        client.world[1].turn()
    assert is_flag_kept(client, 2) == (load == "idle")
