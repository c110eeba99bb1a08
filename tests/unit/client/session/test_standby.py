"""Clients in a TLS crowd fail over without a new connection."""

import pytest

from folkmoot.client.session.addresses import NEVER
from folkmoot.client.session.standby import Standby
from folkmoot.core.config import ClientConfig, TlsConfig
from folkmoot.core.protocol.client_frames import PROTOCOL_VERSION, FrameType
from folkmoot.core.protocol.codec import pack
from tests.support.core.client_driver import CAPABLE, CLUSTER, Driver
from tests.support.core.session_parts import addresses_of, served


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


@pytest.mark.parametrize(("share", "delay_s"), [(0.0, 5), (1.0, 21)])
def test_standby_attempts_are_spread_and_back_off(share, delay_s):
    addresses = addresses_of(share=share, tls=TlsConfig(directory="certs"))
    standby = Standby(addresses)
    assert standby.due_at == NEVER
    standby.plan(served(addresses, sessions=1024, standby=True, members=["b"]), 100.0)
    assert standby.due_at == 100 + delay_s
    for factor in 1, 2, 4, 8, 16, 32, 32:
        standby.postpone(200.0)
        assert standby.due_at == 200 + factor * delay_s


def test_the_standby_connects_to_another_address():
    assert sorted(settled().connecting) == ["a:1", "b:1"]
    addresses = addresses_of("ab", share=0.0)
    assert addresses.for_standby(served(addresses)).address == "b"


def test_the_standby_tracks_the_leader_and_is_closed_when_refused():
    client, connector = with_standby()
    peer = connector.standby.peer
    client.core.received(peer.number, [(FrameType.LEADER, 0, pack([3, "c:1"]))], client.now)
    assert peer.leader_id == 3
    client.core.received(
        peer.number, [(FrameType.REFUSED, 0, pack(["overloaded", "full"]))], client.now
    )
    assert (connector.standby.peer, connector.addresses.causes) == (None, {})


@pytest.mark.parametrize("is_silent", [False, True])
def test_the_failure_of_a_promoted_standby_is_recorded(is_silent):
    client, connector = with_standby()
    address = connector.standby.peer.address
    if is_silent:
        client.do(client.target())
        wait_for_trial(client)
        client.trial_serves()
    else:
        client.lose()
    client.lose("crashed")
    assert connector.addresses.causes[address] == "crashed"


def test_a_failed_standby_attempt_is_not_repeated_at_once():
    client = settled()
    client.trial_lost()
    assert not client.trial


def test_an_old_standby_is_not_replaced_at_once_after_its_loss():
    client, connector = with_standby()
    client.wait(100.0)
    client.core.disconnected(connector.standby.peer.number, "reset", client.now)
    client.turn()
    assert (connector.standby.peer, client.trial) == (None, "")


def test_the_standby_stays_open_if_a_slow_server_answers_after_all():
    client, connector = with_standby()
    client.do(client.target())
    wait_for_trial(client)
    assert client.trial_sent[-1][0] is FrameType.READ
    client.results(1, 30, [5, None, None])
    assert (client.disconnects, client.trial) == ([], "")
    assert connector.standby.node_id == 2


def test_a_standby_attempt_waits_for_other_trials():
    client = settled()
    client.trial_lost()
    client.receive(FrameType.LEADER, 2, "b:1")
    client.now += 100.0
    client.turn()
    assert [one.expected_leader for one in client.core.connector.trials.values()] == [2]


def moved_over_the_standby(**told):
    client = settled(**told)
    client.trial_welcomed(node=2, leader=1)
    client.receive(FrameType.LEADER, 2, "b:1")
    wait_for_trial(client)
    assert (client.core.connector.attempts, client.trial_sent[-1][0]) == (2, FrameType.READ)
    client.trial_receives(FrameType.LEADER, 2, "b:1")
    client.trial_serves()
    client.session(timeout_ms=3_600_000)
    return client, client.core.connector


@pytest.mark.parametrize("is_confirmed", [False, True])
def test_the_former_connection_is_a_standby_once_its_server_confirms(is_confirmed):
    client, connector = moved_over_the_standby()
    assert (client.trial_sent[-1][0], client.disconnects) == (FrameType.DETACH, [])
    frames = [(FrameType.KEPT, 0, pack([1, 30]))]
    if is_confirmed:
        welcome = [PROTOCOL_VERSION, CLUSTER, 1, 2, "b:1", client.members | CAPABLE]
        frames.append((FrameType.WELCOME, 0, pack(welcome)))
    client.core.received(1, frames, client.now)
    client.sent.clear()
    client.lose()
    assert (connector.number == 1) == is_confirmed
    assert bool(client.frames(FrameType.RESUME_SESSION)) == is_confirmed


@pytest.mark.parametrize(
    ("directory", "sessions", "delay_s"), [("certs", 1024, 21), ("certs", 64, 0), ("", 4096, 0)]
)
def test_the_first_move_to_the_leader_is_spread_only_in_a_large_tls_fleet(
    directory, sessions, delay_s
):
    addresses = addresses_of(share=1.0, tls=TlsConfig(directory=directory))
    addresses.sessions, peer = sessions, addresses.next()
    addresses.update_leader(peer, 100.0, 2, "b")
    assert addresses.leader_at(peer) == 100 + delay_s


@pytest.mark.parametrize(
    ("before", "sessions", "share", "delay_s"),
    [(0, 1024, 0.0, 13), (512, 1024, 1.0, 61), (2048, 1024, 1.0, 21), (0, 8192, 0.0, 20)],
)
def test_second_handshakes_wait_until_a_growing_tls_fleet_has_started(
    before, sessions, share, delay_s
):
    addresses = addresses_of(share=share, tls=TlsConfig(directory="certs"))
    addresses.sessions, peer, standby = before, addresses.next(), Standby(addresses)
    limits = {"sessions": sessions, "standby": True, "members": ["b"]}
    addresses.welcomed(peer, 100.0, PROTOCOL_VERSION, CLUSTER, 1, 2, "b", CAPABLE | limits)
    standby.plan(peer, 100.0)
    assert addresses.leader_at(peer) == standby.due_at == 100 + delay_s


def test_an_early_client_opens_a_standby_once_the_fleet_has_grown():
    client = settled(sessions=1)
    client.core.received(1, [(FrameType.KEPT, 10, pack([1, 30]))], client.now)
    wait_for_trial(client)
    assert client.trial_peer.is_standby


def test_a_client_that_cannot_reach_the_leader_still_opens_a_standby():
    client = settled()
    client.trial_lost()
    client.receive(FrameType.LEADER, 2, "b:1")
    client.now += 100.0
    client.turn()
    client.trial_lost()
    assert client.trial_peer.is_standby


def test_a_former_connection_that_its_server_never_confirms_is_replaced():
    client, connector = moved_over_the_standby()
    client.receive(FrameType.KEPT, 1, 30)
    wait_for_trial(client)
    assert len(client.disconnects) == 1
    client.trial_welcomed(node=1, leader=2)
    assert connector.standby.node_id == 1


@pytest.mark.parametrize("leader", [1, 2], ids=["standby", "move"])
def test_a_handshake_that_fell_due_during_an_outage_does_not_start_when_it_ends(leader):
    client = settled()
    client.trial_lost()
    client.receive(FrameType.LEADER, leader, "b:1")
    client.do(client.target())
    for _ in range(30):
        client.wait(1.0)
    client.results(1, 30, [5, None, None])
    attempts = client.core.connector.attempts
    assert not client.trial
    client.wait(4.0)
    assert client.core.connector.attempts == attempts
    wait_for_trial(client)
    assert client.trial


def test_a_client_that_reconnects_to_a_follower_does_not_move_at_once():
    client, connector = with_standby()
    client.wait(100.0)
    client.lose()
    client.receive(FrameType.LEADER, 1, "a:1")
    client.session(timeout_ms=3_600_000)
    client.receive(FrameType.KEPT, 1, 30)
    client.wait(4.0)
    assert (connector.node_id, connector.attempts) == (2, 2)
    wait_for_trial(client)
    assert client.trial_peer.expected_leader == 1
