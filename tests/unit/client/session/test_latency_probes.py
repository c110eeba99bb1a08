"""How a client tells a slow disk or network from a backlog."""

import pytest

from folkmoot.client.session.congestion import WINDOW_BYTES
from folkmoot.core.protocol.client_frames import PROBE, FrameType
from tests.support.core.client_driver import Driver, client_with_target
from tests.support.core.session_parts import answer_all


def slowed_client(limits):
    """Return a client with a long queue, whose answers have gone from 1 ms to 250 ms."""
    client = Driver().ready(limits=limits)
    target = client.opened()
    for _ in range(2000):
        client.issue(target, "add", bytes(900))
    client.turn()
    for _ in range(2):
        answer_all(client, 0.25)
    return client


def probes(client):
    return [fields[3] for fields in client.frames(FrameType.KEEP_ALIVE) if fields[3] & PROBE]


@pytest.mark.parametrize("has_backlog", [False, True])
def test_the_window_grows_only_if_the_server_has_no_backlog(has_backlog):
    client = slowed_client({})
    (number,) = probes(client)
    client.now += 0.25
    client.receive(FrameType.KEPT, number ^ PROBE if has_backlog else number, 1000)
    answer_all(client, 0.0)
    expected_bytes = WINDOW_BYTES if has_backlog else 3 * WINDOW_BYTES
    assert client.core.pipeline.pace_bytes == pytest.approx(expected_bytes, rel=0.05)


def test_events_are_acknowledged_while_commands_are_throttled():
    client, target = client_with_target()
    for index in range(21, 25):
        client.event(index, index - 1 if index > 21 else 0, *range(100))
        client.do(target)
    assert [fields[2] for fields in client.frames(FrameType.KEEP_ALIVE)] == [24]
