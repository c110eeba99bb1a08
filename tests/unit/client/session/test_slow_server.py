"""A slow server does not make its clients reconnect, and a dead one still does."""

from random import Random

import pytest

from folkmoot.client.session.addresses import Addresses
from folkmoot.core.config import ClientConfig, TlsConfig
from folkmoot.core.protocol.client_frames import PROTOCOL_VERSION, FrameType
from tests.support.core.client_driver import CAPABLE, Driver


def after_late_answer(silence_s=0.7):
    client = Driver()
    client.accept()
    client.session(timeout_ms=30_000)
    target = client.opened()
    client.do(target)
    client.do(target)
    client.wait(silence_s)
    client.results(2, 30, None)
    return client, target


def assert_leaves_after(client, seconds):
    attempts = client.core.connector.attempts
    client.wait(seconds - 0.01)
    assert client.core.connector.attempts == attempts
    client.wait(0.02)
    assert client.core.connector.attempts == attempts + 1


@pytest.mark.parametrize("silence_s", [0.7, 3.0])
def test_client_leaves_a_slow_server_after_twice_its_longest_silence(silence_s):
    client, _ = after_late_answer(silence_s)
    assert_leaves_after(client, 2 * silence_s)


def test_client_waits_no_longer_than_its_session_can_afford():
    client, _ = after_late_answer(12.0)
    assert_leaves_after(client, client.core.at_risk_at - client.now)


def test_an_election_does_not_make_a_server_count_as_slow():
    client = Driver()
    client.accept()
    client.session(timeout_ms=30_000)
    target = client.opened()
    client.do(target)
    client.wait(3.0)
    client.receive(FrameType.LEADER, 1, "")
    client.results(2, 30, None)
    client.do(target)
    assert_leaves_after(client, client.core.connector.failure_detector.limit_s)


@pytest.mark.parametrize(
    ("directory", "sessions", "step_timeout_s"),
    [("", 1024, 1), ("certs", 1024, 2), ("certs", 64, 0.5)],
)
def test_tls_crowd_waits_longer_before_a_second_handshake(directory, sessions, step_timeout_s):
    addresses = Addresses(["a:1"], ClientConfig(tls=TlsConfig(directory=directory)), Random(1))
    peer = addresses.next()
    addresses.welcomed(
        peer, 0.0, PROTOCOL_VERSION, b"id", 1, 1, "a:1", CAPABLE | {"sessions": sessions}
    )
    assert addresses.step_timeout_s == step_timeout_s


def test_prompt_answers_restore_fast_failover():
    client, target = after_late_answer()
    for sequence in range(3, 150):
        client.wait(0.1)
        client.results(sequence, 30 + sequence, None)
        client.do(target)
    client.wait(client.core.connector.failure_detector.limit_s + 0.01)
    assert client.core.connector.attempts == 2
