"""Where a client connects next, when, and how long it waits there."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest

from folkmoot.client.session.addresses import NEVER, Addresses, Peer
from folkmoot.core.config import ClientConfig, TlsConfig
from folkmoot.core.errors import PermissionDenied, RemoteProtocolError
from tests.support.core.session_parts import addresses_of, served, welcome


def fail(addresses: Addresses, count: int = 1, *, connects: bool = False) -> str:
    """So many attempts fail at time 100; return where they went."""
    tried = ""
    for _ in range(count):
        peer = addresses.next()
        peer.is_connected = connects
        addresses.failed(peer, "down", 100.0)
        tried += peer.address
    return tried


# rounds


def test_attempts_are_counted_and_numbered_from_one() -> None:
    addresses = addresses_of()
    assert [addresses.next().number for _ in range(3)] == [1, 2, 3]
    assert addresses.attempts == 3


def test_clients_with_the_same_addresses_spread_over_them() -> None:
    clients = (Addresses("abc", ClientConfig(), Random(seed)) for seed in range(20))
    assert {one.next().address for one in clients} == set("abc")


@pytest.mark.parametrize(
    ("connects", "delays_s"),
    [(True, [0, 0.25, 0.5, 1, 1]), (False, [0, 0.25, 0.3125, 0.390625, 0.48828125])],
)
def test_only_a_new_round_waits_and_the_wait_grows_slower_where_nobody_listens(
    connects: bool, delays_s: list[float]
) -> None:
    addresses = addresses_of("ab", reconnect_delay_s=0.25)
    for delay_s in delays_s:
        fail(addresses, connects=connects)
        assert addresses.next_at == 100.0
        fail(addresses, connects=connects)
        assert addresses.next_at == 100.0 + delay_s


def test_the_wait_keeps_its_bound_however_long_an_outage_lasts() -> None:
    addresses = addresses_of()
    fail(addresses, 1100, connects=True)  # 2 ** 1100 is no float
    assert (addresses.next_at, addresses.step_timeout_s) == (101.0, 2.0)


def test_a_round_has_one_told_address_and_each_gets_its_turn() -> None:
    addresses = addresses_of("ab")
    addresses.begin_search(served(addresses, members=list("bxyz")), 10.0, 0.0)
    assert fail(addresses, 12) == "bxa" + "aby" + "abz" + "abx"


def test_in_every_other_round_the_told_address_is_the_leader() -> None:
    """Reproduces a client that tried former members in turn, while the only server that it had been
    given was behind and named the leader.
    """
    addresses = addresses_of("a")
    present = served(addresses, members=list("wxyz"))
    addresses.update_leader(present, 10.0, 2, "z")
    addresses.begin_search(present, 10.0, 0.0)
    assert fail(addresses, 14).replace("a", "") == "zwzxzyz"


def test_a_former_address_of_the_leader_is_not_preferred():
    addresses = addresses_of("a")
    present = served(addresses, members=list("xyz"))
    addresses.update_leader(present, 10.0, 2, "z")
    addresses.update_members(present, list("wxy"))
    addresses.begin_search(present, 10.0, 0.0)
    assert sorted(fail(addresses, 14).replace("a", "")[:3]) == list("wxy")


def test_a_told_address_that_has_served_meanwhile_does_not_come_twice_in_a_round() -> None:
    addresses = addresses_of("a")
    present = served(addresses, members=list("xyz"))
    addresses.begin_search(present, 10.0, 0.0)
    assert fail(addresses, 2) == "xa"
    addresses.update_leader(present, 10.0, 2, "y")
    leader = welcome(addresses, addresses.to_leader(present), members=list("axz"))
    addresses.ready(leader, 10.0)
    assert fail(addresses, 6) == "ayxayz"


@pytest.mark.parametrize(("length", "is_tried"), [(0, False), (1, True), (300, True), (301, False)])
def test_an_advertised_address_of_invalid_length_is_not_tried(length: int, is_tried: bool) -> None:
    addresses = addresses_of()
    addresses.begin_search(served(addresses, members=["x" * length]), 10.0, 0.0)
    assert ("x" * length in [addresses.next().address for _ in range(4)]) == is_tried


@pytest.mark.parametrize(("different", "is_kept"), [(1, True), (31, True), (32, False)])
def test_a_told_address_is_forgotten_for_newer_ones_and_not_for_one_that_is_told_often(
    different: int, is_kept: bool
) -> None:
    addresses = addresses_of()
    present = served(addresses, members=["x"])
    for number in range(40):
        addresses.update_members(present, [str(number % different)])
    assert ("x" in fail(addresses, 100)) == is_kept


def test_members_are_refused_if_any_is_no_text() -> None:
    with pytest.raises(RemoteProtocolError, match="invalid list of member addresses"):
        served(addresses_of(), members=["x", 1])


@pytest.mark.parametrize(
    ("sessions", "share", "freshness", "wait_s"),
    [
        (256, 1.0, 1.0, 0.0),
        (256 + 2048, 1.0, 1.0, 0.5),
        (256 + 2048, 1.0, 0.0, 0.125),
        (256 + 2048, 0.0, 0.0, 0.0),
        (100_000, 1.0, 1.0, 1.0),  # a fifth of the session's timeout
    ],
)
def test_clients_closest_to_expiry_reconnect_first_in_a_large_fleet(
    sessions: int, share: float, freshness: float, wait_s: float
) -> None:
    addresses = addresses_of("ab", share)
    addresses.failed(served(addresses, sessions=sessions), "reset", 10.0, freshness)
    assert addresses.next_at == 10.0 + wait_s


def test_address_that_has_only_failed_is_tried_after_the_others() -> None:
    addresses = addresses_of("abc")
    assert fail(addresses) == "a"
    addresses.begin_search(served(addresses, members=list("ac")), 100.0, 0.0)
    assert fail(addresses, 3) == "cab"


def test_silent_advertised_address_postpones_the_others_during_failover() -> None:
    addresses = addresses_of("a")
    addresses.failed(served(addresses, members=list("xy")), "reset", 10.0)
    tried, step_timeout_s = "", set()
    while (peer := addresses.next()).address != "y":
        tried += peer.address
        step_timeout_s.add(addresses.step_timeout_s)
        peer.is_connected = peer.address == "a"
        addresses.failed(peer, "down", addresses.next_at + (0 if peer.is_connected else 0.5))
    assert (tried, step_timeout_s) == ("ax" + "a" * 9, {0.5})
    assert addresses.next_at < 12.0


# patience


@pytest.mark.parametrize(
    ("timeout_s", "share", "response_timeout_s"), [(60, 0.0, 1.0), (60, 1.0, 1.25), (2.5, 0.0, 0.5)]
)
def test_a_server_is_trusted_for_about_a_second_and_less_where_sessions_are_short(
    timeout_s: float, share: float, response_timeout_s: float
) -> None:
    assert (
        addresses_of(share=share, session_timeout_s=timeout_s).response_timeout_s
        == response_timeout_s
    )


@pytest.mark.parametrize(
    ("sessions", "step_timeout_s"),
    [(10, 0.5), ("many", 0.5), (1024, 1.0), (4096, 4.0), (10**5, 12.0)],
)
def test_a_server_has_time_to_greet_all_other_clients_first(
    sessions: object, step_timeout_s: float
) -> None:
    addresses = addresses_of(session_timeout_s=60)
    served(addresses, sessions=sessions)
    assert addresses.step_timeout_s == step_timeout_s


def test_patience_doubles_with_each_server_that_is_too_busy_to_greet_until_one_serves() -> None:
    addresses = addresses_of("abcde", connect_timeout_s=60)
    fail(addresses)
    assert addresses.step_timeout_s == 0.5, "one that does not listen is not busy"
    fail(addresses, 2, connects=True)
    assert addresses.step_timeout_s == 2.0
    served(addresses)
    assert addresses.step_timeout_s == 0.5


def test_patience_doubles_with_a_server_that_is_given_up_before_it_gave_the_session() -> None:
    addresses = addresses_of("ab")
    addresses.begin_search(welcome(addresses, addresses.next()), 10.0, 0.0)
    assert addresses.step_timeout_s == 1.0


@pytest.mark.parametrize(("lasted_s", "step_timeout_s"), [(0.99, 1.0), (1.0, 0.5)])
def test_failed_rounds_are_forgotten_once_a_connection_has_lasted_a_second(
    lasted_s: float, step_timeout_s: float
) -> None:
    addresses = addresses_of()
    fail(addresses)
    addresses.begin_search(
        served(addresses, sessions=512), lasted_s, 0.0
    )  # a crowd always backs off
    assert addresses.step_timeout_s == step_timeout_s


# the leader


def following(addresses: Addresses, **told: Any) -> Peer:
    """A server that carries the session and says, at time 0.5, that node 2 leads."""
    present = served(addresses, **told)
    addresses.update_leader(present, 0.5, 2, "l")
    return present


def test_a_client_that_has_just_begun_goes_to_the_leader_at_once() -> None:
    addresses = addresses_of()
    assert addresses.leader_at(following(addresses)) == 0.5


@pytest.mark.parametrize(
    ("leader", "address", "prefers"),
    [(0, "l", True), (9, "a", True), (2, "", True), (2, "l", False)],
)
def test_a_client_stays_unless_it_prefers_a_leader_that_is_known_to_be_elsewhere(
    leader: int, address: str, prefers: bool
) -> None:
    addresses = addresses_of(prefer_leader=prefers)
    present = served(addresses)
    addresses.update_leader(present, 0.0, leader, address)
    assert addresses.leader_at(present) == NEVER


@pytest.mark.parametrize(
    ("sessions", "timeout_s", "wait_s"), [(256, 5, 1), (512, 5, 5 + 2), (512, 3600, 30 + 2)]
)
def test_a_crowd_goes_to_a_new_leader_only_after_a_timeout_and_then_slowly(
    sessions: int, timeout_s: float, wait_s: float
) -> None:
    addresses = addresses_of(session_timeout_s=timeout_s)
    present = following(addresses, sessions=sessions)
    addresses.update_leader(present, 10.0, 1, "m")
    assert addresses.leader_at(present) == 10.0 + wait_s


def test_a_repeated_leader_report_does_not_postpone_the_move_to_it() -> None:
    addresses = addresses_of()
    present = following(addresses)
    addresses.update_leader(present, 10.0, 0, "")
    addresses.update_leader(present, 11.0, 2, "l")
    assert addresses.leader_at(present) == 0.5


def test_a_leader_that_fails_is_avoided_twice_as_long_each_time_up_to_minutes() -> None:
    addresses = addresses_of()
    present = following(addresses)
    for length_s in (1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300):
        addresses.failed(addresses.to_leader(present), "down", 10.0)
        assert addresses.leader_at(present) == 10.0 + length_s * 1.25
    assert addresses.step_timeout_s == 0.5, "that is no failed round: the client is served"


def test_a_leader_that_has_served_is_not_avoided_even_when_that_connection_is_lost() -> None:
    addresses = addresses_of()
    present = following(addresses)
    addresses.failed(addresses.to_leader(present), "down", 10.0)
    leader = welcome(addresses, addresses.to_leader(present))
    addresses.ready(leader, 10.0)
    addresses.failed(leader, "reset", 20.0)
    assert (addresses.leader_at(present), addresses.next_at) == (0.5, 20.0)


@pytest.mark.parametrize(("others", "is_avoided"), [(31, True), (32, False)])
def test_a_bounded_number_of_leaders_is_avoided(others: int, is_avoided: bool) -> None:
    addresses = addresses_of()
    present = following(addresses)
    for node_id in range(2, 3 + others):
        addresses.failed(Peer(1, "l", expected_leader=node_id), "down", 10.0)
    assert (addresses.leader_at(present) > 10.0) == is_avoided


# whose servers they are


def test_a_check_that_fails_is_no_failed_round() -> None:
    addresses = addresses_of("ab")
    served(addresses, members=[])
    addresses.failed(addresses.for_check("b"), "down", 100.0)
    assert addresses.next_at < 100.0


@pytest.mark.parametrize("succeeds", [7, "ours", None])
def test_earlier_clusters_are_refused_if_they_are_no_list(succeeds: object) -> None:
    with pytest.raises(RemoteProtocolError, match="invalid list of earlier clusters"):
        served(addresses_of(), succeeds=succeeds)


@pytest.mark.parametrize(
    ("given", "denying", "ends"),
    [("a", "a", True), ("abc", "ab", True), ("abcd", "ab", False), ("abc", "axy", False)],
)
def test_a_client_ends_when_most_of_the_given_addresses_deny_it(
    given: str, denying: str, ends: bool
) -> None:
    addresses = addresses_of(given)
    for address in denying:
        addresses.refused(Peer(1, address), PermissionDenied("unknown token"))
    assert isinstance(addresses.fatal_error(), PermissionDenied) == ends
    assert isinstance(addresses.take_denial(), PermissionDenied) == ends
    assert addresses.fatal_error() is None


def test_denials_count_anew_once_the_client_was_served() -> None:
    addresses = addresses_of("abc")
    addresses.refused(Peer(1, "b"), PermissionDenied("unknown token"))
    served(addresses)
    addresses.refused(Peer(2, "c"), PermissionDenied("unknown token"))
    assert addresses.fatal_error() is None


# what is said of them


def test_each_address_is_described_with_why_it_failed_until_it_serves() -> None:
    addresses = addresses_of("ab")
    fail(addresses)
    assert addresses.describe() == "addresses: a (down), b"
    fail(addresses)
    served(addresses)
    assert addresses.describe() == "addresses: b (down), a"


def test_a_bounded_number_of_causes_is_kept_and_those_stay_up_to_date() -> None:
    addresses = addresses_of()
    for reason in ("down", "full"):
        for number in range(40):
            addresses.note(Peer(1, str(number)), reason)
    assert addresses.describe().count("(full)") == 32


@pytest.mark.parametrize(("budget", "interval_s"), [(None, NEVER), (1, 8), (16, 0.5)])
def test_sessions_share_the_keep_alive_budget(budget, interval_s):
    addresses = addresses_of()
    assert addresses.keep_alive_s == NEVER
    served(addresses, sessions=8, keep_alives_per_s=budget)
    assert addresses.keep_alive_s == interval_s


@pytest.mark.parametrize(
    ("sessions", "latency_s", "stagger_s"), [(1, 0, 0.25), (4608, 0, 2), (1, 0.25, 0.5), (1, 9, 1)]
)
def test_parallel_attempts_are_further_apart_with_many_sessions_or_high_latency(
    sessions, latency_s, stagger_s
):
    addresses = addresses_of()
    addresses.sessions, addresses.latency_s = sessions, latency_s
    assert addresses.stagger_s == stagger_s


@pytest.mark.parametrize(
    ("sessions", "now", "step_timeout_s"), [(256, 102.0, 0.5), (257, 102.0, 1), (256, 103.0, 1)]
)
def test_failover_briefly_suspends_the_backoff_of_a_small_fleet(sessions, now, step_timeout_s):
    addresses = addresses_of()
    addresses.begin_search(served(addresses, sessions=sessions), 100.0, 0.0)
    addresses.begin_search(addresses.next(), now, 0.0)
    assert addresses.step_timeout_s == step_timeout_s


def follows_referral(addresses: Addresses, now: float) -> bool:
    addresses.refer(Peer(9, "a", node_id=1, leader_id=2, leader_address="leader"), now)
    return addresses.next().address == "leader"


def after_silence(silent_s: float) -> tuple[Addresses, Peer]:
    """Failover began at time 100, and an advertised address was silent for this long."""
    addresses, silent = addresses_of(), Peer(9, "b", due_at=100.0)
    addresses.begin_search(served(addresses, members=["b"]), 100.0, 0.0)
    addresses.begin_search(silent, 100.0 + silent_s, 0.0)
    return addresses, silent


def test_a_silent_advertised_address_postpones_the_others_once():
    addresses, silent = after_silence(0.25)
    addresses.failed(silent, "timeout", 101.0)
    assert [follows_referral(addresses, now) for now in (101.4, 101.5)] == [False, True]


def test_nothing_is_postponed_at_first_after_a_quick_failure_or_once_served():
    assert follows_referral(addresses_of(), 101.0)
    assert follows_referral(after_silence(0.2)[0], 101.0)
    addresses, _ = after_silence(0.25)
    served(addresses)
    assert follows_referral(addresses, 101.0)


def test_a_malformed_session_count_is_treated_as_zero():
    addresses = addresses_of()
    served(addresses, sessions="many")
    assert addresses.sessions == 0


def test_each_outage_tries_current_members_before_former_ones():
    addresses = addresses_of("a")
    peer = served(addresses, members=list("pqr"))
    for _ in range(2):
        addresses.update_members(peer, ["x", "y"])
        addresses.ready(peer, 99.0)
        addresses.failed(peer, "reset", 100.0)
        assert fail(addresses, 4).replace("a", "") == "xy"


def test_fallbacks_start_over_after_an_outage_that_the_same_connection_survived():
    addresses = addresses_of("a")
    peer = served(addresses, members=list("pqr"))
    addresses.update_members(peer, ["x"])
    addresses.begin_search(peer, 10.0, 0.0)
    assert addresses.next().address == "x"
    addresses.update_members(peer, ["x", "y"])  # the server has answered after all
    addresses.begin_search(peer, 100.0, 0.0)
    assert sorted(fail(addresses, 4).replace("a", "")) == ["x", "y"]


def test_a_silent_advertised_address_does_not_come_twice_in_a_round():
    addresses = addresses_of("a")
    addresses.begin_search(served(addresses, members=list("xyz")), 10.0, 0.0)
    addresses.begin_search(Peer(9, "y"), 20.0, 0.0)
    assert fail(addresses, 3) == "azy"


def test_a_denial_is_forgotten_once_a_server_serves_the_client():
    addresses = addresses_of("ab")
    addresses.refused(addresses.next(), PermissionDenied("the token has expired"))
    assert "the token has expired" in addresses.last_denial
    served(addresses)
    assert addresses.last_denial == ""


def test_only_a_growing_tls_fleet_counts_as_starting():
    addresses = addresses_of(tls=TlsConfig(directory="certs"))
    addresses.update_sessions(1024, 100.0)
    starting_until = addresses.starting_until
    addresses.update_sessions(1024, 200.0)
    assert addresses.starting_until == starting_until > 100.0
    addresses.update_sessions(2048, 300.0)
    assert addresses.starting_until > 300.0
