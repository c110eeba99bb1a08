"""A slow server does not make its clients reconnect, and a dead one still does."""

from random import Random

import pytest

from folkmoot.core.config import ClientConfig, TlsConfig
from folkmoot.core.protocol.client_frames import PROTOCOL_VERSION
from folkmoot.core.session.addresses import Addresses
from tests.core.client_driver import Driver


def after_late_answer():
    client = Driver().ready()
    target = client.opened()
    client.do(target)
    client.do(target)
    client.wait(0.6 * client.core.connector.doubt.limit_s)
    client.results(2, 30, None)
    return client, target


def test_client_waits_for_a_slow_server_while_its_session_can_afford_it():
    client, _ = after_late_answer()
    client.wait(client.core.doubtful_at - client.now - 0.01)
    assert client.core.connector.attempts == 1
    client.wait(0.02)
    assert client.core.connector.attempts == 2


@pytest.mark.parametrize(
    ("directory", "sessions", "patience_s"), [("", 1024, 1), ("certs", 1024, 2), ("certs", 64, 0.5)]
)
def test_tls_crowd_waits_longer_before_a_second_handshake(directory, sessions, patience_s):
    addresses = Addresses(["a:1"], ClientConfig(tls=TlsConfig(directory=directory)), Random(1))
    peer = addresses.next()
    addresses.welcomed(peer, 0.0, PROTOCOL_VERSION, b"id", 1, 1, "a:1", {"sessions": sessions})
    assert addresses.patience_s == patience_s


def test_prompt_answers_restore_fast_failover():
    client, target = after_late_answer()
    for sequence in range(3, 150):
        client.wait(0.1)
        client.results(sequence, 30 + sequence, None)
        client.do(target)
    client.wait(client.core.connector.doubt.limit_s + 0.01)
    assert client.core.connector.attempts == 2
