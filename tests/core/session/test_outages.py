"""A holder keeps its deadline far away, and looks for a server at several addresses at once."""

import pytest

from folkmoot.core.protocol.client_frames import FrameType, kept_frame
from folkmoot.transport.frame import FrameReader
from tests.core.client_driver import Driver


def connected(*, is_holding=True, **told):
    client = Driver(addresses=("a:1", "b:1", "c:1"))
    client.members |= {"sessions": 1, "keep_alives_per_s": 2048} | told
    client.accept()
    client.session(timeout_ms=5000)
    client.core.set_holding(is_holding)
    return client


@pytest.mark.parametrize(
    ("options", "sessions", "interval_s"),
    [
        ({}, 1023, 0.5),
        ({}, 1024, 1),
        ({}, 6000, 5 / 3),
        ({"sessions": 8192}, 10, 0.5),
        ({"is_holding": False}, 10, 5 / 3),
        ({"keep_alives_per_s": None}, 10, 5 / 3),
    ],
)
def test_the_keep_alive_interval_follows_the_current_fleet(options, sessions, interval_s):
    client, times = connected(**options), []
    for number in 1, 2, 3:
        while len(client.frames(FrameType.KEEP_ALIVE)) < number:
            client.wait(0.01)
        times.append(client.now)
        client.hear(FrameReader(100).feed(kept_frame(number, 20, sessions)))
    assert times[2] - times[1] == pytest.approx(interval_s, abs=0.02)


def test_an_unanswered_keep_alive_is_repeated_for_a_new_leader():
    client = connected()
    client.wait(0.6)
    client.receive(FrameType.LEADER, 2, "b:1")
    assert len(client.frames(FrameType.KEEP_ALIVE)) == 2


@pytest.mark.parametrize("is_closed", [False, True])
def test_attempts_overlap_and_the_first_server_to_serve_wins(is_closed):
    client = connected()
    if is_closed:
        client.lose()
    client.wait(2)
    for _ in range(8):
        before = len(client.connecting)
        client.wait(0.26)
        assert len(client.connecting) > before
    connector, winner = client.core.connector, client.trial_peer
    assert len(connector.trials) > 1
    client.trial_welcomed()
    if not is_closed:
        client.trial_serves()
    assert connector.present is winner
    assert len(client.disconnects) + is_closed == len(client.connecting) - 1


@pytest.mark.parametrize(("sessions", "after_s"), [(8192, 0), (1, 10)])
def test_no_parallel_attempts_in_a_crowd_or_a_long_outage(sessions, after_s):
    client = connected(sessions=sessions)
    client.wait(after_s)
    for _ in range(50):
        client.wait(0.1)
        assert len(client.core.connector.trials) <= 1
