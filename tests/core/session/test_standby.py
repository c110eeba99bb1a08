"""Clients in a TLS crowd fail over without a new connection."""

import pytest

from folkmoot.core.config import ClientConfig, TlsConfig
from folkmoot.core.protocol.client_frames import FrameType
from tests.core.client_driver import Driver


def settled(directory="certs", **told):
    client = Driver(ClientConfig(tls=TlsConfig(directory=directory)), ("a:1", "b:1"))
    client.members |= {"sessions": 1024, "standby": True} | told
    client.accept()
    client.session(timeout_ms=3_600_000)
    wait_for_trial(client)
    return client


def wait_for_trial(client):
    for _ in range(100):
        if not client.trial:
            client.wait(1.0)


def with_standby(node=2):
    client = settled()
    client.trial_welcomed(node=node, leader=1)
    return client, client.core.connector


@pytest.mark.parametrize("options", [{"directory": ""}, {"sessions": 64}, {"standby": False}])
def test_no_standby_without_tls_a_crowd_and_room(options):
    assert len(settled(**options).connecting) == 1


def test_lost_connection_resumes_on_the_standby():
    client, connector = with_standby()
    client.lose()
    assert (connector.node_id, connector.attempts) == (2, 2)
    assert client.frames(FrameType.RESUME_SESSION)


def test_silent_server_is_left_once_the_standby_serves():
    client, connector = with_standby()
    client.do(client.target())
    wait_for_trial(client)
    assert connector.node_id == 1
    client.trial_serves()
    assert (connector.node_id, connector.attempts) == (2, 2)


def test_standby_on_the_same_server_is_closed():
    client, connector = with_standby(node=1)
    assert connector.standby.peer is None
    assert len(client.disconnects) == 1


def test_lost_standby_is_replaced_later_without_disturbing_the_session():
    client, connector = with_standby()
    client.core.disconnected(connector.standby.peer.number, "reset", client.now)
    client.wait(4.0)
    assert not client.trial
    wait_for_trial(client)
    assert client.trial
    assert client.state_names == ["connected"]


def test_closing_closes_the_standby():
    client, _ = with_standby()
    client.core.abandon("done", client.now)
    client.turn()
    assert len(client.disconnects) == 2
