"""A holder keeps its deadline far away, and looks for a server at several addresses at once."""

import pytest

from folkmoot.core.protocol.client_frames import FrameType, kept_frame
from folkmoot.core.protocol.frame import FrameReader
from tests.support.core.client_driver import Driver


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
    assert connector.current is winner
    assert len(client.disconnects) + is_closed == len(client.connecting) - 1


@pytest.mark.parametrize(("sessions", "after_s"), [(8192, 0), (1, 10)])
def test_no_parallel_attempts_in_a_crowd_or_a_long_outage(sessions, after_s):
    client = connected(sessions=sessions)
    client.wait(after_s)
    for _ in range(50):
        client.wait(0.1)
        assert len(client.core.connector.trials) <= 1


def time_until(client, condition):
    began = client.now
    while not condition():
        assert client.now < began + 3
        client.wait(0.005)
    return pytest.approx(client.now - began, abs=0.01)


def next_attempt(client):
    """Wait for another attempt, and return how long that took."""
    count = len(client.connecting)
    return time_until(client, lambda: len(client.connecting) > count)


def searching(**told):
    """A client that has just begun to look for a replacement for its silent server."""
    client = connected(**told)
    while client.trial_peer is None:
        client.wait(client.core.deadline() - client.now)
    return client


def begin_handshake(client, peer):
    client.core.handshaking(peer.number, client.now)
    assert client.core.due_at <= client.now, "its effects need a turn"
    client.turn()


@pytest.mark.parametrize(
    ("dial_s", "sessions", "stagger_s", "step_timeout_s"),
    [(0.01, 1, 0.25, 0.5), (0.2, 1, 0.8, 1.6), (0.4, 1, 1, 2), (0.01, 768, 0.75, 1.5)],
)
def test_a_handshake_gets_more_time_on_busy_hosts(dial_s, sessions, stagger_s, step_timeout_s):
    client = searching(sessions=sessions)
    peer, trials = client.trial_peer, client.core.connector.trials
    client.wait(dial_s)
    begin_handshake(client, peer)
    assert next_attempt(client) == stagger_s
    assert time_until(client, lambda: peer.number not in trials) == step_timeout_s - stagger_s


def test_a_handshake_ends_only_the_trials_that_are_still_dialing():
    client = searching()
    trials = client.core.connector.trials
    next_attempt(client)
    first, second = trials.values()
    begin_handshake(client, first)
    assert client.disconnects == ["another attempt has connected"]
    begin_handshake(client, second)  # a late report
    assert [*trials.values()] == [first]
    next_attempt(client)
    begin_handshake(client, third := client.trial_peer)
    assert [*trials.values()] == [first, third]


def test_a_handshake_outlives_the_lost_connection():
    client = searching()
    client.wait(0.2)
    begin_handshake(client, peer := client.trial_peer)
    next_attempt(client)
    client.lose()
    connector = client.core.connector
    assert connector.current is peer
    assert time_until(client, lambda: connector.failure_detector.is_unresponsive) == 0.8


@pytest.mark.parametrize(("lag_s", "stagger_s"), [(0.01, 0.25), (0.1, 0.8), (0.2, 1)])
def test_a_busy_process_starts_fewer_attempts(lag_s, stagger_s):
    client = searching()
    client.now += 0.25 + lag_s
    client.turn()
    assert len(client.core.connector.trials) == 2
    assert next_attempt(client) == stagger_s


def test_a_quick_connection_shows_that_the_process_is_no_longer_busy():
    client = searching()
    client.now += 0.45
    client.turn()
    begin_handshake(client, client.trial_peer)
    assert next_attempt(client) == 0.25


def test_a_parallel_attempt_that_is_refused_postpones_no_other_member():
    client = Driver()
    client.members = {"members": ["x:1", "y:1", "z:1"]}
    client.accept()
    client.session(timeout_ms=5000)
    client.lose()
    for _ in range(320):
        client.wait(0.005)
        if client.trial not in ("", "a:1"):
            client.core.disconnected(client.trial_peer.number, "refused", client.now)
    assert {"x:1", "y:1", "z:1"} <= set(client.connecting)
