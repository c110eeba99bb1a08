"""A client works with one cluster, and not at all if its addresses lead to two."""

from __future__ import annotations

from typing import Any

import pytest

from folkmoot.client.session.own_cluster import OwnCluster
from folkmoot.client.session.queries import AdminRequest
from folkmoot.core.config import ClientConfig
from folkmoot.core.errors import OtherCluster, RemoteProtocolError
from folkmoot.core.protocol.client_frames import PROTOCOL_VERSION, FrameType
from tests.support.core.client_driver import CLUSTER, Driver

OTHER = b"another cluster"
NOT_YOURS = (FrameType.REFUSED, "other_cluster", "the client belongs to cluster 01")


def greeted(*members: str, given: str = "a b") -> Driver:
    """A client whose first server names these others. Nothing but HELLO was sent so far."""
    client = Driver(ClientConfig(session_timeout_s=600), tuple(given.split()))
    assert client.connecting == ["a"]
    client.accept(limits={"members": list(members)})
    return client


def sent(client: Driver) -> list[FrameType]:
    """What the present server has got, but for HELLO."""
    return [kind for kind, _ in client.sent if kind is not FrameType.HELLO]


def met(given: str, *members: str) -> OwnCluster:
    """Each letter is an address. The cluster has answered at the first."""
    cluster = OwnCluster(list(given))
    cluster.welcomed(given[0], CLUSTER, (), is_check=False)
    cluster.members = [given[0], *members]
    cluster.served()
    return cluster


# at the start


def test_a_client_begins_at_once_where_its_cluster_names_all_of_its_addresses() -> None:
    client = greeted("b")
    assert (sent(client), client.trial) == ([FrameType.OPEN_SESSION], "")


@pytest.mark.parametrize("says", ["REFUSED", "WELCOME"])
def test_nothing_is_sent_where_the_addresses_lead_to_two_clusters(says: str) -> None:
    """Reproduces a write, and a lock, in the cluster that had got a dead member's address."""
    client = greeted("c", given="a b c")
    call = client.do(client.target())
    client.core.ask(AdminRequest("drain", (True,)))
    client.wait(0.4)
    assert client.trial == "b", "c is known to belong to it"
    welcome: tuple[Any, ...] = (FrameType.WELCOME, PROTOCOL_VERSION, OTHER, 1, 1, "", {})
    client.trial_receives(*(NOT_YOURS if says == "REFUSED" else welcome))
    assert (sent(client), client.state_names) == ([], ["closed"])
    assert isinstance(call.error, OtherCluster)
    assert str(call.error).startswith("b belongs to another cluster than the other addresses")


def test_another_name_of_a_member_is_only_asked_and_only_once() -> None:
    client = greeted("x")
    client.members = {"members": ["x"]}
    client.trial_welcomed(leader=1)
    assert client.disconnects == ["it belongs to this cluster"]
    assert [kind for kind, _ in client.trial_sent] == [FrameType.HELLO]
    assert sent(client) == [FrameType.OPEN_SESSION]
    client.session(timeout_ms=600_000)
    client.receive(FrameType.MEMBERS, ["x"])
    client.wait(60)
    assert client.connecting == ["a", "b"]


def test_silent_addresses_delay_the_session_and_are_not_held_against_the_server() -> None:
    client = greeted(given="a b c d")
    client.receive(FrameType.LEADER, 0, "")
    client.wait(1.49)
    assert sent(client) == []
    assert "a responds; checking the cluster of d" in client.core.connector.describe()
    client.wait(0.02)
    assert (sent(client), client.connecting) == ([FrameType.OPEN_SESSION], list("abcd"))
    client.wait(1.25)
    assert client.trial, "from now on it owes an answer"


def test_a_pause_of_the_clients_own_process_does_not_use_up_a_check() -> None:
    client = greeted()
    client.now += 5.0
    client.wait(0.2)
    assert (client.trial, sent(client)) == ("b", [])
    client.trial_receives(*NOT_YOURS)
    assert client.state_names == ["closed"]


def test_an_address_that_was_silent_before_any_answered_is_checked_all_the_same() -> None:
    """Two clusters may start at the same time, while the client waits."""
    client = Driver(addresses=("a", "b"))
    client.lose("connection refused")
    client.accept(limits={"members": []})
    assert (sent(client), client.trial) == ([], "a")


def test_the_checks_go_on_where_the_first_server_is_lost_meanwhile() -> None:
    client = greeted(given="a b c")
    client.lose()
    client.accept(node=2, limits={"members": ["a"]})
    assert (client.core.connector.address, client.trial, sent(client)) == ("b", "c", [])
    client.trial_lost()
    assert sent(client) == [FrameType.OPEN_SESSION]


def test_a_check_that_took_the_place_of_a_lost_server_fails_like_any_attempt() -> None:
    client = greeted()
    client.lose()
    for _ in range(4):
        client.wait_for_attempt()
        client.lose()
    client.wait_for_attempt()
    if client.core.connector.address == "b":
        client.lose()
        client.wait_for_attempt()
    client.accept(limits={"members": []})
    assert (client.trial, sent(client)) == ("b", [])


def test_a_server_cannot_cut_the_checks_short_by_giving_a_session() -> None:
    client = greeted()
    client.session()
    assert client.disconnects == ["received SESSION 7 without requesting it"]


def test_a_server_whose_cluster_has_not_begun_is_asked_without_checks() -> None:
    client = Driver(addresses=("a", "b"))
    client.core.ask(AdminRequest("status", ()))
    client.accept(cluster=b"", limits={"members": []})
    assert FrameType.ADMIN in sent(client)
    assert not client.core.connector.addresses.cluster.is_checked


def test_an_address_advertised_before_founding_cannot_choose_the_cluster() -> None:
    cluster = OwnCluster(["a"])
    cluster.welcomed("a", b"", (), is_check=False)
    with pytest.raises(
        OtherCluster, match="b was advertised by a server whose cluster has not formed"
    ):
        cluster.welcomed("b", CLUSTER, (), is_check=False)
    cluster.welcomed("a", CLUSTER, (), is_check=False)
    cluster.welcomed("b", CLUSTER, (), is_check=False)


def test_a_check_waits_no_longer_for_the_failures_before_it() -> None:
    client = Driver(addresses=("a", "b"))
    for _ in range(8):
        client.wait_for_attempt()
        client.lose()
    client.wait_for_attempt()
    client.accept(limits={"members": []})
    client.wait(0.51)
    assert sent(client) == [FrameType.OPEN_SESSION]


@pytest.mark.parametrize("is_still_there", [False, True])
def test_a_client_that_was_only_greeted_by_one_cluster_checks_anew_in_the_next(
    is_still_there: bool,
) -> None:
    """Reproduces a program that met the rest of a dead cluster, and never took the new one."""
    client = greeted("b")
    client.wait(1.3)
    assert client.trial == "b", "the first does not give a session"
    client.sent.clear()
    client.trial_receives(FrameType.WELCOME, PROTOCOL_VERSION, OTHER, 1, 1, "", {"members": []})
    assert (client.core.connector.address, client.trial, sent(client)) == ("b", "a", [])
    if is_still_there:
        client.trial_welcomed()
        assert client.state_names == ["closed"]
    else:
        client.trial_lost()
        client.session()
        assert client.core.connector.addresses.cluster.id == OTHER


def test_only_a_given_address_leads_it_to_another_cluster() -> None:
    cluster = OwnCluster(["a"])
    cluster.welcomed("a", CLUSTER, (), is_check=False)
    with pytest.raises(OtherCluster, match="mixes clusters"):
        cluster.welcomed("c", OTHER, (), is_check=False)
    cluster.welcomed("c", OTHER, [CLUSTER], is_check=False)
    assert (cluster.seen_id, cluster.id) == (OTHER, b""), "its successor is none other"


def test_silent_addresses_are_checked_again_when_the_cluster_changes() -> None:
    cluster = OwnCluster(list("abc"))
    cluster.welcomed("a", CLUSTER, (), is_check=False)
    cluster.check_failed("c")
    cluster.welcomed("b", OTHER, (), is_check=False)
    assert cluster.to_check == ["a", "c"]


def test_within_its_cluster_it_moves_only_to_a_server_that_serves() -> None:
    client = greeted("b")
    client.wait(1.3)
    client.trial_welcomed()
    assert (client.core.connector.address, client.trial) == ("a", "b")


def test_checks_begin_at_once_where_the_server_that_it_moves_to_names_fewer() -> None:
    client = greeted("b", "c", given="a b c")
    client.wait(1.3)
    client.members = {"members": ["a"]}
    client.trial_welcomed()
    moved_to = client.trial
    client.trial_serves()
    assert {moved_to, client.trial} == {"b", "c"}


def test_an_address_at_which_no_cluster_has_begun_is_not_taken_for_checked() -> None:
    cluster = OwnCluster(list("ab"))
    cluster.welcomed("a", b"", (), is_check=False)
    cluster.welcomed("b", CLUSTER, (), is_check=False)
    assert cluster.to_check == ["a"]


# later


def test_a_client_that_was_served_never_waits_for_checks() -> None:
    client = greeted("b")
    client.receive(FrameType.MEMBERS, [])
    client.session()
    assert client.core.connector.addresses.cluster.is_checked


def test_a_later_check_waits_for_a_slow_server() -> None:
    client = greeted()
    client.wait(0.5)
    client.session(timeout_ms=600_000)
    client.wait(2.0 + 1.9)
    client.trial_receives(*NOT_YOURS)
    assert client.state_names == ["connected", "closed"]


def test_a_foreign_cluster_that_appears_later_at_an_address_is_reported() -> None:
    """Reproduces two clients with one list in one lock: a server had lost its disk, and begun anew,
    before the others were up.
    """
    client = greeted()
    client.trial_lost()
    client.session(timeout_ms=600_000)
    tried_at = []
    for _ in range(4):
        while not client.trial:
            client.wait(0.25)
        tried_at.append(client.now - 100.0)
        client.trial_lost()
    assert tried_at == [2.0, 6.0, 14.0, 30.0], "ever more seldom"
    client.wait(32.0)
    client.trial_receives(*NOT_YOURS)
    assert "belongs to another cluster than the other addresses" in client.warnings[-1]


def test_a_cluster_that_was_begun_anew_while_the_old_one_serves_takes_no_client() -> None:
    client = greeted()
    client.trial_receives(
        FrameType.WELCOME, PROTOCOL_VERSION, OTHER, 9, 9, "", {"succeeds": [CLUSTER]}
    )
    client.session()
    assert client.state_names == ["connected"]
    assert client.core.connector.addresses.cluster.id == CLUSTER


def test_a_client_does_not_settle_at_a_dead_members_address() -> None:
    """Reproduces two holders of a lock, in two clusters, by one URL."""
    cluster = met("a", "c")
    with pytest.raises(OtherCluster, match="c belongs to cluster 616e6f74686572"):
        cluster.welcomed("c", OTHER, (), is_check=False)
    assert (cluster.id, cluster.fatal_error()) == (CLUSTER, None)


def test_a_client_ends_only_while_another_cluster_is_at_every_address() -> None:
    cluster = met("ab", "b")
    for address in "ab":
        assert cluster.fatal_error() is None
        cluster.refused(address, is_check=False)
    assert "a different cluster now answers" in str(cluster.fatal_error())
    assert "folkmoot up --data DIR" in str(cluster.fatal_error())
    cluster.welcomed("a", CLUSTER, (), is_check=False)
    assert cluster.fatal_error() is None


def test_the_successor_of_a_cluster_is_the_clients_own_from_then_on() -> None:
    cluster = met("ab", "b")
    cluster.refused("a", is_check=False)
    cluster.welcomed("b", OTHER, [CLUSTER], is_check=False)
    assert cluster.id == OTHER
    cluster.refused("b", is_check=False)
    assert cluster.fatal_error() is None, "what refused the old one may well be of the new one"


@pytest.mark.parametrize(
    ("name", "cause", "is_final"),
    [
        ("prod", "", False),
        ("test", "belongs to cluster 'test'", True),
    ],
)
def test_a_server_must_report_the_configured_cluster_name(name, cause, is_final):
    client = Driver(ClientConfig(cluster="prod"))
    client.accept(limits={"cluster": name})
    assert client.is_dropped is bool(cause)
    assert cause in "".join(client.disconnects)
    assert ("client.cluster is 'prod'" in str(client.core.closed("was closed"))) is is_final


@pytest.mark.parametrize(
    ("given", "members", "failed", "outdated"),
    [
        ("abc", "abc", "c", ""),
        ("abc", "abd", "", "c"),
        ("abc", "def", "", "abc"),
        ("L", "abd", "L", ""),  # L is a load balancer, which is never advertised
        ("L", "def", "", ""),
        ("L", "def", "L", "L"),
        ("La", "Lbc", "", ""),  # the balancer leads to a, which does not list itself
    ],
)
def test_outdated_addresses(given, members, failed, outdated):
    parent = OwnCluster(list(given))
    parent.welcomed(given[0], CLUSTER, (), is_check=False)
    parent.advertised(*"abc")
    parent.served()
    parent.members = list(members)
    parent.advertised(*members.replace("L", ""))
    parent.failed(failed)
    fork = OwnCluster(list(given))
    fork.inherit(parent)
    for one in parent, fork:
        assert (one.id, one.outdated) == (CLUSTER, list(outdated))
        assert one.deciding == set(members if outdated else given)


def test_the_expected_name_can_be_waived() -> None:
    cluster = OwnCluster(["a"], "production")
    with pytest.raises(RemoteProtocolError, match="production"):
        cluster.check_name("a", "test", is_check=False)
    cluster.accept_any_name()
    cluster.check_name("a", "test", is_check=False)


def test_given_addresses_count_as_rejoining_until_the_recovered_cluster_names_them():
    cluster = met("abc", "b", "c")
    assert (cluster.recoveries, cluster.rejoining) == (0, set())
    cluster.welcomed("a", OTHER, [CLUSTER], is_check=False)
    cluster.advertised("a", "b")
    assert (cluster.recoveries, cluster.rejoining) == (1, {"c"})
