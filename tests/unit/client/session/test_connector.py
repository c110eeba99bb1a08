"""Which server a client speaks to: it moves only to one that has shown that it serves.

All at default settings: the session lives for 5 s, its local deadline lies 4.5 s after a sign of
life, and a server that owes an answer is trusted for 1 to 1.25 s.
"""

from __future__ import annotations

import random
from itertools import pairwise

import pytest

from folkmoot.client.session.addresses import NEVER, Addresses, Peer
from folkmoot.client.session.queries import AdminRequest
from folkmoot.client.session.renewal import Credential
from folkmoot.core.config import ClientConfig
from folkmoot.core.errors import OutcomeUnknown, SessionExpired
from folkmoot.core.protocol.client_frames import PROTOCOL_VERSION, FrameType
from folkmoot.core.protocol.codec import pack
from folkmoot.core.types import Consistency
from tests.support.core.client_driver import CAPABLE, CLUSTER, Driver

TWO = ("a:1", "b:1")
MOST_S = 1.25
"""A server that owes an answer is trusted no longer."""


def ready(*addresses: str, config: ClientConfig | None = None) -> Driver:
    """A client at the first server that it tried, which leads."""
    client = Driver(config, addresses or TWO)
    client.accept()
    client.session(timeout_ms=5000)
    client.sent.clear()
    return client


def follow(client: Driver, leader: int = 2) -> None:
    """Another server leads; let the time pass within which clients go there."""
    client.receive(FrameType.LEADER, leader, f"lead-{leader}:1")
    for _ in range(10):
        if client.trial:
            return
        client.wait(0.1)


def acknowledge(client: Driver) -> None:
    """The present server acknowledges every sign of life."""
    for *_, number in client.frames(FrameType.KEEP_ALIVE):
        client.receive(FrameType.KEPT, number, 40)
    client.sent.clear()


def serve(client: Driver, seconds: float) -> None:
    """Let time pass at a present server that works."""
    for _ in range(round(seconds / 0.1)):
        client.wait(0.1)
        acknowledge(client)


# to the leader


def test_the_first_server_is_used_and_left_for_the_leader_that_it_names() -> None:
    client = Driver()
    client.accept(node=1, leader=2, leader_address="lead:1")
    assert client.frames(FrameType.OPEN_SESSION), "it works with the one that answers"
    client.session()
    assert client.trial == "lead:1"


def test_the_session_goes_to_a_new_leader_without_a_moment_of_suspension() -> None:
    client = ready()
    target = client.opened()
    follow(client)
    before = client.do(target, "before")
    client.results(2, 30, "by the old one")
    client.trial_welcomed()
    meanwhile = client.do(target, "meanwhile")
    assert (before.value, client.disconnects) == ("by the old one", [])
    client.trial_serves()
    assert client.disconnects == ["moving to lead-2:1: it leads"]
    assert client.frames(FrameType.RESUME_SESSION) == [(7, b"\1" * 16, 0, 3)]
    client.session(sequence=3)
    client.results(3, 31, "once")
    assert (meanwhile.value, client.state_names) == ("once", ["connected"])


@pytest.mark.parametrize("how", ["is out of reach", "is full", "hangs", "has no majority"])
def test_a_leader_that_does_not_serve_costs_nothing_and_is_tried_ever_more_rarely(how: str) -> None:
    """Reproduces clients that left a working server again and again, and lost their sessions."""
    client = ready()
    follow(client)
    tried_at = []
    for _ in range(1200):
        if client.trial:
            assert client.trial == "lead-2:1"
            tried_at.append(client.now)
            if how == "is out of reach":
                client.trial_lost()
            elif how == "is full":
                client.trial_receives(FrameType.REFUSED, "overloaded", "4096 clients are connected")
            elif how == "has no majority":
                client.trial_welcomed()
            while client.trial:
                serve(client, 0.1)
        serve(client, 0.1)
    assert client.state_names == ["connected"]
    assert client.core.connector.address != "lead-2:1"
    gaps = [later - earlier for earlier, later in pairwise(tried_at)]
    assert gaps == sorted(gaps)
    assert 6 <= len(tried_at) <= 8, "in two minutes"


def test_a_server_that_does_not_lead_any_more_is_not_moved_to() -> None:
    """K5: two servers that point at one another do not keep the client busy."""
    client = ready()
    follow(client)
    client.trial_welcomed(node=2, leader=1, leader_address="a:1")
    assert client.disconnects == ["it does not lead"]
    assert client.state_names == ["connected"]


def test_the_clients_of_a_cluster_do_not_go_to_a_new_leader_all_at_once() -> None:
    delays = []
    for seed in range(50):
        addresses = Addresses(TWO, ClientConfig(), random.Random(seed))
        peer = addresses.next()
        addresses.welcomed(peer, 10.0, PROTOCOL_VERSION, b"cluster", 1, 1, "a:1", CAPABLE)
        addresses.update_leader(peer, 10.0, 2, "b:1")
        delays.append(addresses.leader_at(peer) - 10.0)
    assert max(delays) <= 1.0
    assert max(delays) - min(delays) > 0.8


def in_a_crowd(seed: int) -> tuple[Addresses, Peer]:
    """A client of a cluster with 4096 sessions, at a server that leads."""
    addresses = Addresses(TWO, ClientConfig(), random.Random(seed))
    peer = addresses.next()
    addresses.welcomed(
        peer, 10.0, PROTOCOL_VERSION, b"cluster", 1, 1, "a:1", CAPABLE | {"sessions": 4096}
    )
    addresses.ready(peer, 10.0)
    return addresses, peer


def test_thousands_go_to_a_new_leader_once_no_session_is_in_danger_any_more() -> None:
    delays = []
    for seed in range(50):
        addresses, peer = in_a_crowd(seed)
        addresses.update_leader(peer, 20.0, 2, "b:1")
        delays.append(addresses.leader_at(peer) - 20.0)
    assert min(delays) >= 5.0
    assert 15.0 < max(delays) <= 21.0


def test_thousands_who_lose_their_server_come_to_another_within_a_second_not_in_a_moment() -> None:
    delays: dict[float, list[float]] = {0.0: [], 1.0: []}
    for freshness, found in delays.items():
        for seed in range(50):
            addresses, peer = in_a_crowd(seed)
            addresses.failed(peer, "reset", 20.0, freshness)
            found.append(addresses.next_at - 20.0)
    assert min(delays[0.0]) < 0.1
    assert 0.8 < max(delays[1.0]) < 1.0
    assert max(delays[0.0]) < min(delays[1.0]), "who has least time goes first"


def test_a_server_that_lets_clients_connect_and_is_slow_to_greet_them_is_given_more_time() -> None:
    """Reproduces clients that gave up every half second, and so kept the server from greeting."""
    addresses, peer = in_a_crowd(1)
    assert addresses.step_timeout_s == 1.0
    addresses = Addresses(TWO, ClientConfig(), random.Random(1))
    found = []
    for _ in range(4):
        peer = addresses.next()
        peer.is_connected = True
        found.append(addresses.step_timeout_s)
        addresses.failed(peer, "no answer", 10.0)
    assert found == [0.5, 1.0, 2.0, 2.0]


def test_without_prefer_leader_the_client_stays() -> None:
    client = ready(config=ClientConfig(prefer_leader=False))
    follow(client)
    assert not client.trial


def test_an_operators_question_is_answered_before_the_client_goes_to_the_leader() -> None:
    client = ready()
    request = AdminRequest("status", ())
    client.core.ask(request)
    client.turn()
    follow(client)
    assert len(client.connecting) == 1
    client.receive(FrameType.ADMIN_RESULT, 1, None, {})
    assert client.trial == "lead-2:1"


def test_each_step_gives_the_leader_time_anew() -> None:
    client = ready()
    follow(client)
    serve(client, 0.3)
    trial = client.trial_peer
    assert trial is not None
    client.core.connected(trial.number, client.now)
    serve(client, 0.4)
    client.trial_receives(FrameType.WELCOME, PROTOCOL_VERSION, CLUSTER, 2, 2, "lead-2:1", {})
    serve(client, 0.4)
    assert client.disconnects == []
    serve(client, 0.2)
    assert client.disconnects == ["no answer within 0.5 s"]


def test_the_end_of_an_abandoned_connection_does_not_affect_a_trial() -> None:
    client = ready()
    follow(client)
    client.core.disconnected(99, "reset", client.now)
    assert client.trial == "lead-2:1"


def test_a_client_at_the_leader_has_nothing_to_look_for() -> None:
    assert ready().core.connector.deadline(may_move=True) == NEVER


def test_a_leader_that_steps_down_while_it_is_tried_is_left_for_the_next() -> None:
    client = ready()
    follow(client)
    client.trial_welcomed()
    client.trial_receives(FrameType.LEADER, 3, "lead-3:1")
    client.trial_serves()
    client.session(timeout_ms=5000)
    serve(client, 1.0)
    assert "lead-3:1" in client.connecting


# away from a server that does not serve


def test_a_silent_server_is_left_within_two_seconds_and_the_session_lives() -> None:
    client = ready("a:1", "b:1", "c:1")
    target = client.opened()
    call = client.do(target)
    cut_at, lost = client.now, client.core.connector.address
    while not client.trial:
        client.wait(0.05)
    assert client.state_names == ["connected", "suspended"]
    assert client.states[-1].cause == f"{lost}: it does not answer"
    first = client.trial
    while client.trial in (first, ""):  # it does not answer either
        client.wait(0.05)
    assert {first, client.trial, lost} == {"a:1", "b:1", "c:1"}
    client.trial_welcomed()
    assert not client.disconnects[1:], "it may have no majority either"
    client.trial_serves()
    client.session(sequence=1)
    client.results(2, 30, "done")
    assert (call.value, client.state_names[-1]) == ("done", "connected")
    assert client.now - cut_at < 2.0


def test_a_server_that_talks_and_has_no_majority_is_left_before_a_quiet_client_loses_its_lock() -> (
    None
):
    """Reproduces a leader cut off from the members: "no leader" counted as a sign of life."""
    client = ready()
    cut_at = client.now
    while not client.trial:
        client.wait(0.1)
        client.receive(FrameType.LEADER, 0, "")
    assert client.now - cut_at < 1.0, "it says itself that it serves nobody"
    client.trial_welcomed()
    client.trial_serves()
    client.session(timeout_ms=5000)
    client.receive(FrameType.KEPT, 0, 40)  # for RESUME_SESSION
    assert client.core.local_deadline > client.now + 4


def test_reads_alone_show_a_server_that_does_not_serve() -> None:
    client = ready()
    client.read(client.target(), Consistency.LINEARIZABLE)
    client.turn()
    client.wait(MOST_S + 0.01)
    assert client.trial


def test_a_server_that_serves_and_writes_slowly_is_not_left() -> None:
    """Its disk hangs, say: every other server waits for the same leader."""
    client = ready()
    client.do(client.opened())
    for _ in range(30):
        client.wait(0.1)
        if any(frame[0] == 0 for frame in client.frames(FrameType.READ)):
            client.sent.clear()
            client.answer_question()
    assert len(client.connecting) == 1
    assert client.disconnects == []


def long_answer(client: Driver, seconds: float, *, is_cut_off: bool = False) -> None:
    """A long answer comes in parts, which all that is sent meanwhile stands behind."""
    target = client.opened()
    for _ in range(100):
        client.read(target, Consistency.LINEARIZABLE)
    client.turn()
    for _ in range(round(seconds / 0.4)):
        client.wait(0.4)
        if client.disconnects:
            return
        client.receive(FrameType.READ_RESULTS, 1, 30, [b"a part"], None)
        if not is_cut_off:
            acknowledge(client)


def test_a_server_whose_long_answer_comes_in_slowly_is_not_left() -> None:
    """Reproduces a client on a slow link that changed servers again and again: each began anew with
    the same answer, and was asked meanwhile whether it serves.
    """
    client = ready()
    long_answer(client, 12.0)
    assert len(client.connecting) == 1
    assert client.state_names == ["connected"]


def test_the_rest_of_a_long_answer_does_not_keep_a_client_at_a_server_that_was_cut_off() -> None:
    client = ready()
    long_answer(client, 3.6, is_cut_off=True)
    assert client.trial
    client.trial_welcomed()
    client.trial_serves()
    client.session(sequence=1, timeout_ms=5000)
    client.receive(FrameType.KEPT, 0, 40)  # for RESUME_SESSION
    assert client.state_names == ["connected", "suspended", "connected"], "it was not lost"


@pytest.mark.parametrize("what", ["one frame", "events"])
def test_a_server_that_sends_what_is_long_is_not_left(what: str) -> None:
    """Reproduces a client on a slow link that changed servers again and again: the answer to the
    question whether the server serves came behind one large value, or behind many events.
    """
    client = ready()
    target = client.opened()
    client.do(target)
    for part in range(1, 5):
        client.wait(0.45)
        if what == "events":
            client.event(30 + part, 29 + part if part > 1 else 0, b"long")
        else:
            client.core.receiving(client.core.connector.number, part * 100_000, client.now)
    assert len(client.connecting) == 1
    client.wait(MOST_S + 0.01)
    assert client.trial, "nothing more came"


@pytest.mark.parametrize("what", ["a frame that stands still", "another connection", "old events"])
def test_traffic_without_progress_does_not_postpone_a_failover(what: str) -> None:
    client = ready()
    target = client.opened()
    client.event(30, 0, b"new")
    client.do(target)
    number = client.core.connector.number
    for part in range(1, 9):
        client.wait(0.3)
        if what == "old events":
            client.event(30, 0, b"new")
        elif what == "another connection":
            client.core.receiving(number + 7, part * 1000, client.now)
        else:
            client.core.receiving(number, 1000, client.now)
    assert client.trial


def test_a_long_reply_does_not_postpone_a_failover_past_the_sessions_deadline() -> None:
    client = ready()
    client.do(client.opened())
    for part in range(1, 10):
        client.wait(0.4)
        client.core.receiving(client.core.connector.number, part * 100_000, client.now)
    assert client.trial
    assert client.core.local_deadline > client.now


def test_a_read_that_the_server_refuses_by_itself_does_not_show_that_it_serves() -> None:
    client = ready()
    target = client.opened()
    for _ in range(3):
        client.read(target, Consistency.LINEARIZABLE)
    client.turn()
    for _ in range(2):
        client.wait(0.4)
        client.receive(FrameType.READ_RESULTS, 1, 30, [None], [[0, "overloaded", "", None]])
    client.wait(MOST_S - 0.8 + 0.01)
    assert client.trial


def test_a_server_that_refuses_the_question_whether_it_serves_is_not_moved_to() -> None:
    client = ready()
    follow(client)
    client.trial_welcomed()
    refusal = [[0, "overloaded", "", None]]
    client.trial_receives(FrameType.READ_RESULTS, 0, 30, [None], refusal)
    assert client.disconnects == []
    assert client.trial


def test_in_an_election_the_client_waits_for_the_first_server_that_serves() -> None:
    client = ready()
    target = client.opened()
    client.do(target)
    while not client.trial:
        client.wait(0.05)
    client.trial_welcomed(leader=0, leader_address="")
    client.wait(0.2)
    client.results(2, 30, "a leader was elected")
    assert not client.trial
    assert client.disconnects == ["not needed any more"]
    assert client.state_names == ["connected", "suspended", "connected"]


@pytest.mark.parametrize("prefer_leader", [True, False])
def test_after_a_server_that_lags_the_leader_that_it_names_is_tried(prefer_leader: bool) -> None:
    """Reproduces a client that tried two followers twice each while they received a snapshot."""
    client = ready("a:1", "b:1", "c:1", config=ClientConfig(prefer_leader=prefer_leader))
    client.do(client.opened())
    client.wait(7)  # the session is lost, so trials no longer overlap
    client.connecting.clear()
    for _ in range(600):
        if client.trial == "lead:1":
            client.trial_lost()
        elif client.trial and not client.trial_peer.node_id:
            client.trial_welcomed(leader=4, leader_address="lead:1")
        client.wait(0.1)
    tried = client.connecting
    assert "lead:1" in tried[:2]
    assert tried.count("lead:1") < len(tried) / 3, "an unreachable leader is tried ever more rarely"


def test_a_client_whose_loop_stood_still_looks_at_what_has_arrived_first() -> None:
    client = ready()
    client.do(client.opened())
    client.now += 3.0
    client.turn()
    assert not client.trial
    client.results(2, 30, "it was here all the time")
    client.wait(0.2)
    assert client.state_names == ["connected"]


def test_a_command_that_was_never_sent_fails_with_session_expired() -> None:
    client = ready()
    target = client.opened()
    client.do(target)
    client.wait(2.0)
    later = client.do(target)
    client.wait(3.0)
    assert isinstance(later.error, SessionExpired)


def test_with_one_address_a_second_connection_goes_there() -> None:
    """The network forgot the first one, say."""
    client = ready("a:1")
    client.do(client.opened())
    client.wait(MOST_S + 0.01)
    assert client.trial == "a:1"


def test_without_any_majority_the_client_is_calm() -> None:
    client = ready("a:1", "b:1", "c:1")
    client.receive(FrameType.LEADER, 0, "")
    for _ in range(600):
        client.wait(0.1)
        if client.trial and not client.trial_peer.node_id:  # type: ignore[union-attr]
            client.trial_welcomed(leader=0, leader_address="")
    assert len(client.connecting) < 40, "in a minute"
    assert client.core.connector.address == client.connecting[0], "one is as good as another"


def test_the_way_to_the_leader_is_given_up_when_any_server_is_needed() -> None:
    client = Driver(addresses=TWO)
    client.accept(leader=0)
    client.session(timeout_ms=5000)
    client.do(client.target())
    client.wait(0.9)
    client.receive(FrameType.LEADER, 2, "lead:1")
    assert client.trial == "lead:1"
    client.wait(MOST_S - 0.9)
    assert client.disconnects == ["any server will do"]
    assert client.trial in TWO


def test_a_server_that_is_silent_after_a_keep_alive_is_named_and_tried_last() -> None:
    client = ready("a:1")
    client.receive(FrameType.MEMBERS, ["b:1"])
    client.wait(5 / 3 + MOST_S)
    assert client.connecting == ["a:1", "b:1"]
    assert "a:1 (it does not answer)" in client.core.connector.describe()


def test_an_attempt_that_takes_the_place_of_a_lost_connection_is_not_waited_for_for_ever() -> None:
    client = ready()
    follow(client)
    client.lose()
    client.wait(MOST_S)
    assert client.trial in TWO


# connecting


def test_an_attempt_without_an_answer_does_not_hold_up_the_next() -> None:
    client = Driver(addresses=TWO)
    client.wait(0.51)
    assert sorted(client.connecting) == ["a:1", "b:1"]
    client.trial_welcomed()
    assert client.frames(FrameType.OPEN_SESSION), "a server that talks is better than none"


def test_the_second_connection_takes_the_place_of_a_lost_one() -> None:
    client = ready()
    follow(client)
    client.trial_welcomed()
    client.lose()
    assert client.frames(FrameType.RESUME_SESSION)
    assert client.core.connector.address == "lead-2:1"


def test_every_address_is_tried_before_any_is_tried_again() -> None:
    client = Driver(addresses=("a:1", "b:1", "c:1"))
    for _ in range(5):
        client.wait_for_attempt()
        client.lose("connection refused")
    assert sorted(client.connecting[:3]) == sorted(client.connecting[3:6]) == ["a:1", "b:1", "c:1"]


def test_a_client_finds_the_members_that_its_url_does_not_name() -> None:
    """Reproduces one that tried for ever the only address that it was given."""
    client = Driver(addresses=("a:1",)).ready(limits={"members": ["b:1", "c:1"]})
    client.connecting.clear()
    client.lose()
    for _ in range(3):
        client.wait_for_attempt()
        client.lose("connection refused")
    assert {"b:1", "c:1"} < {*client.connecting}
    assert client.now < 100.1


def test_the_server_that_a_client_moved_to_is_tried_again() -> None:
    """Reproduces a client that knew its leader's address until the leader restarted."""
    client = ready("a:1")
    follow(client)
    client.trial_welcomed()
    client.trial_serves()
    client.session(sequence=0)
    client.connecting.clear()
    client.lose()
    for _ in range(8):
        client.wait_for_attempt()
        client.lose("connection refused")
    assert client.connecting.count("lead-2:1") >= 3
    assert "lead-2:1 (connection refused)" in client.core.connector.describe()


def test_advertised_addresses_alternate_with_configured_ones() -> None:
    client = Driver(addresses=("a:1",)).ready(limits={"members": ["b:1", "c:1", "d:1"]})
    client.lose()
    for _ in range(12):
        client.wait_for_attempt()
        client.lose("no route")
    told = [address for address in client.connecting if address != "a:1"]
    assert client.connecting.count("a:1") >= len(told)
    assert {*told[:3]} == {*told[3:6]} == {"b:1", "c:1", "d:1"}


def test_a_client_ends_when_another_cluster_answers_everywhere() -> None:
    """Reproduces a program that hung for ever after a backup was restored at the same addresses."""
    client = ready()
    call = client.do(client.opened())
    client.lose()
    for _ in TWO:
        assert client.state_names[-1] == "suspended", "the other one may be ours"
        client.wait_for_attempt()
        client.connected()
        client.receive(FrameType.REFUSED, "other_cluster", "the client belongs to cluster 01")
    assert client.state_names[-1] == "closed"
    assert isinstance(call.error, OutcomeUnknown)
    assert (
        "a different cluster now answers at all of this client's addresses" in client.warnings[-1]
    )


def test_a_client_goes_on_where_its_cluster_goes_on_after_it_lost_its_majority() -> None:
    """Reproduces programs that waited for ever for a cluster that was gone (folkmoot recover)."""
    client = ready()
    before = client.core.connector.addresses.cluster.id
    client.lose()
    client.wait_for_attempt()
    client.accept(cluster=b"the next cluster", limits={"succeeds": [before]})
    session_id = client.core.session.id
    client.receive(FrameType.SESSION_ENDED, session_id, "unknown", 900)
    client.session(session_id + 1)
    assert client.state_names[-2:] == ["expired", "connected"]


def test_a_cluster_that_has_not_begun_yet_is_none_to_go_on_in() -> None:
    """Its servers cannot say yet which it is: the client would follow any other from then on."""
    client = ready()
    before = client.core.connector.addresses.cluster.id
    client.lose()
    client.wait_for_attempt()
    client.accept(cluster=b"", limits={"succeeds": [before]})
    assert "has not formed yet" in client.disconnects[-1]
    assert client.core.connector.addresses.cluster.id == before


@pytest.mark.parametrize("members", ["b:1", [1], {}])
def test_members_that_are_no_addresses_end_the_connection(members: object) -> None:
    client = Driver(addresses=("a:1",))
    client.accept(limits={"members": members})
    assert "invalid list of member addresses" in client.disconnects[0]


def test_a_client_remembers_a_bounded_number_of_addresses() -> None:
    addresses = Addresses(["a:1"], ClientConfig(), random.Random(1))
    for at in range(50):
        told = {"members": [f"{at}-{n}:1" for n in range(20)] + ["x" * 10_000]}
        addresses.welcomed(
            addresses.next(), 1.0, PROTOCOL_VERSION, b"cluster", 1, 1, "", CAPABLE | told
        )
    tried = [addresses.next().address for _ in range(500)]
    assert len({*tried[200:]}) == 33
    assert "49-19:1" in tried
    assert max(map(len, tried)) < 10, "what no address can be is not kept"


def test_a_connection_that_carried_a_session_for_a_moment_was_not_a_good_one() -> None:
    """Else a server that loses each client at once would be tried again without a pause."""
    addresses = Addresses(["a:1"], ClientConfig(), random.Random(1))
    for _ in range(4):
        addresses.failed(addresses.next(), "refused", 0.0)
    pause_s = {}
    for length_s in (0.9, 1.1):
        peer = addresses.next()
        addresses.ready(peer, 10.0)
        addresses.failed(peer, "lost", 10.0 + length_s)
        pause_s[length_s] = addresses.next_at - (10.0 + length_s)
    assert pause_s[0.9] > pause_s[1.1] == 0


def test_a_server_that_serves_after_a_long_search_is_doubted_as_soon_as_any_other() -> None:
    client = Driver(addresses=TWO)
    for _ in range(12):
        client.wait_for_attempt()
        client.lose("refused")
    client.wait_for_attempt()
    client.accept()
    client.session(timeout_ms=5000)
    client.do(client.target())
    client.wait(MOST_S + 0.01)
    assert client.trial


@pytest.mark.parametrize(
    ("is_connected", "bounds"),
    [
        (True, [0.02, 0.04, 0.08, 0.16, 0.32, 0.64, 1.0, 1.0, 1.0]),
        (False, [0.02 * 1.25**at for at in range(17)] + [0.89, 1.0, 1.0]),
    ],
)
def test_bug_k3_rounds_are_spread_by_a_bound_that_grows(
    is_connected: bool, bounds: list[float]
) -> None:
    def delays(seed: int) -> list[float]:
        addresses = Addresses(["a:1"], ClientConfig(), random.Random(seed))
        now, found = 0.0, []
        for _ in range(len(bounds) + 1):
            peer = addresses.next()
            peer.is_connected = is_connected
            addresses.failed(peer, "refused", now)
            found.append(addresses.next_at - now)
            now = addresses.next_at
        return found

    runs = [delays(seed) for seed in range(50)]
    assert all(run[0] == 0 for run in runs), "the first repetition is immediate"
    for at, bound in enumerate(bounds):
        column = [run[at + 1] for run in runs]
        assert max(column) <= bound
        assert max(column) - min(column) > bound / 2, "jitter"


def test_after_a_good_connection_the_next_server_is_tried_at_once_and_the_lost_one_last() -> None:
    client = ready("a:1", "b:1", "c:1")
    lost = client.core.connector.address
    serve(client, 1.5)
    client.lose()
    assert len(client.connecting) == 2, "no delay"
    client.lose("refused")
    client.lose("refused")
    assert client.connecting[-1] == lost
    assert client.now == pytest.approx(101.5)


def test_each_step_gives_the_first_server_time_anew_and_a_greeting_gives_it_more() -> None:
    client = Driver(addresses=TWO)
    client.wait(0.4)
    client.connected()
    client.wait(0.4)
    client.receive(FrameType.WELCOME, PROTOCOL_VERSION, CLUSTER, 1, 1, "", client.members)
    client.wait(0.95)
    assert len(client.connecting) == 1
    client.wait(MOST_S - 0.95)
    assert len(client.connecting) == 2


def test_a_server_that_greets_before_the_first_one_has_as_much_time_as_any_that_greeted() -> None:
    client = Driver(ClientConfig(connect_timeout_s=0.5), TWO)
    client.wait(0.55)
    client.trial_welcomed()
    client.wait(0.95)
    assert len(client.connecting) == 2


def test_after_a_server_that_was_too_busy_to_greet_the_next_has_twice_the_time() -> None:
    client = Driver(addresses=TWO)
    client.connected()
    client.lose()
    client.wait(0.95)
    assert len(client.connecting) == 2


def test_a_member_that_is_told_of_later_is_tried_as_well() -> None:
    client = ready("a:1")
    client.receive(FrameType.MEMBERS, ["new:1"])
    client.lose()
    assert client.wait_for_attempt() == "a:1"
    client.lose()
    assert client.wait_for_attempt() == "new:1"


def test_a_second_welcome_ends_the_connection() -> None:
    client = ready()
    client.receive(FrameType.WELCOME, PROTOCOL_VERSION, CLUSTER, 1, 1, "", {})
    assert client.disconnects == ["the server sent a second WELCOME"]


@pytest.mark.parametrize(
    ("kind", "fields"),
    [(FrameType.SESSION, (7, 5000, 10, 0)), (FrameType.SESSION_ENDED, (7, "expired", 15))],
)
def test_a_session_frame_before_welcome_ends_only_the_connection(kind, fields) -> None:
    client = ready("a:1")
    client.lose()
    client.wait_for_attempt()
    client.connected()
    client.receive(kind, *fields)
    assert client.disconnects == [f"the server sent {kind.name} before WELCOME"]
    assert client.core.session.id == 7


def test_a_trial_that_answers_before_welcome_does_not_get_the_session() -> None:
    client = ready()
    follow(client)
    client.trial_serves()
    assert client.disconnects == ["the server sent READ_RESULTS before WELCOME"]
    assert (client.core.connector.address, client.core.bound) == ("a:1", True)


def test_a_server_whose_limits_make_no_sense_is_left() -> None:
    client = Driver()
    client.accept(limits={"session_window": 0})
    assert "sent invalid limits" in client.disconnects[0]


def test_a_welcome_may_come_in_pieces() -> None:
    client = Driver()
    client.connected()
    client.core.receiving(client.core.connector.number, 10, client.now)
    client.receive(FrameType.WELCOME, PROTOCOL_VERSION, CLUSTER, 1, 1, "", {})
    assert client.frames(FrameType.OPEN_SESSION)


def test_frames_after_a_refusal_are_ignored() -> None:
    client = Driver()
    client.connected()
    refusal = (FrameType.REFUSED, 0, pack(["overloaded", "too many connections"]))
    client.hear([refusal, refusal])
    client.turn()
    assert client.disconnects == ["refused: too many connections"]


def test_a_turn_at_exactly_the_time_that_the_client_asks_for_does_what_is_due() -> None:
    """Else a loop on a virtual clock would spin. Here all servers fall silent."""
    client = ready()
    while client.now < 110.0:
        assert client.core.due_at > client.now
        client.now = client.core.due_at
        client.turn()


# what the application is told


def test_an_outage_is_told_within_two_seconds_again_ever_more_rarely_and_at_its_end() -> None:
    client = Driver(addresses=TWO)
    told_at: list[float] = []
    for _ in range(700):
        if client.core.connector.address:
            client.lose("connection refused")
        client.wait(0.1)
        if len(client.warnings) > len(told_at):
            told_at.append(client.now - 100.0)
    assert told_at == pytest.approx([1.8, 11.8, 31.8], abs=0.15)
    for address in TWO:
        assert f"{address} (connection refused)" in client.warnings[0]
    client.wait_for_attempt()
    client.accept()
    client.session()
    assert client.warnings[-1].startswith("reconnected after 7")


def test_a_short_interruption_is_not_told() -> None:
    client = ready()
    client.lose()
    client.wait(1.0)
    client.accept()
    client.session()
    client.wait(0.5)
    assert client.warnings == []


def test_once_a_cluster_has_moved_the_addresses_that_were_given_are_tried_in_turn_only() -> None:
    """They are dead: each of them would cost a timeout in every round."""
    addresses = Addresses(["a:1", "b:1", "c:1"], ClientConfig(), random.Random(1))
    peer = addresses.next()
    addresses.welcomed(
        peer, 1.0, PROTOCOL_VERSION, b"cluster", 1, 1, "", CAPABLE | {"members": ["x:1", "y:1"]}
    )
    for at in "abc":
        addresses.note(Peer(0, f"{at}:1"), "refused")
    told = {"members": ["y:1"]}
    moved = Peer(9, "x:1")
    addresses.welcomed(moved, 2.0, PROTOCOL_VERSION, b"cluster", 4, 4, "", CAPABLE | told)
    addresses.ready(moved, 2.0)
    addresses.begin_search(moved, 5.0, 0.0)
    tried = [addresses.next().address for _ in range(40)]
    assert tried.count("x:1") == 20
    assert {*tried} == {"a:1", "b:1", "c:1", "x:1", "y:1"}


@pytest.mark.parametrize("closes_first", [True, False])
def test_a_hurried_close_during_a_move_closes_the_session_on_the_new_server(
    closes_first: bool,
) -> None:
    """Reproduces a cancelled client whose locks stayed held until its session expired."""
    client = ready()
    follow(client)
    client.trial_welcomed()
    if not closes_first:
        client.trial_serves()
    client.core.close(client.now, hurried=True)
    client.turn()
    if closes_first:
        client.trial_serves()
    assert client.state_names == ["connected"]
    client.session()
    assert client.frames(FrameType.CLOSE_SESSION) == [(7,)] * (1 + closes_first)


def test_a_client_says_that_it_is_connected_only_while_a_server_carries_its_session() -> None:
    client = Driver()
    connector = client.core.connector
    client.accept()
    assert connector.describe() == "addresses: a:1"
    client.session()
    assert connector.describe() == "addresses: a:1; connected to a:1"
    follow(client)
    client.core.abandon("enough", client.now)
    assert (connector.describe(), connector.node_id, client.trial) == ("addresses: a:1", 0, "")


def test_the_end_of_an_outage_is_told_at_once_even_if_the_session_is_still_in_doubt() -> None:
    client = ready()
    client.do(client.target())
    client.wait(3.5)
    client.answer_question()
    assert client.warnings[-1].startswith("reconnected")
    assert client.state_names == ["connected", "suspended"]


def test_a_server_in_doubt_that_ends_the_session_has_shown_that_it_serves() -> None:
    client = ready()
    client.do(client.target())
    client.wait(MOST_S)
    client.receive(FrameType.SESSION_ENDED, 7, "expired", 50)
    assert client.disconnects == ["not needed any more"]


def searching() -> Driver:
    """A client whose server is silent, with two trials in flight."""
    client = ready("a:1", "b:1", "c:1")
    client.do(client.target())
    while len(client.core.connector.trials) < 2:
        client.wait(0.05)
    return client


@pytest.mark.parametrize("is_welcomed", [False, True])
def test_the_most_advanced_trial_replaces_a_lost_connection(is_welcomed):
    client = searching()
    connector = client.core.connector
    older, newer = connector.trials.values()
    older.is_connected, newer.is_connected, older.node_id = True, is_welcomed, int(is_welcomed)
    older.limits = dict(CAPABLE)
    client.lose()
    assert connector.current is older
    assert connector.failure_detector.due_at < client.now + MOST_S


def test_closing_disconnects_all_trials_with_its_reason():
    client = searching()
    client.core.abandon("done", client.now)
    client.turn()
    assert client.disconnects == ["done"] * 3


def test_parallel_attempts_end_when_the_session_is_resumed():
    client = ready()
    client.lose()
    while not client.trial:
        client.wait(0.05)
    client.accept()
    client.session()
    assert not client.trial


@pytest.mark.parametrize(("leader", "is_extended"), [(0, False), (3, True)])
def test_a_trial_gets_more_time_when_its_election_ends(leader, is_extended):
    client = searching()
    client.trial_welcomed(leader=0, leader_address="")
    trial = client.trial_peer
    until = trial.trial_until
    client.now += 0.1
    client.trial_receives(FrameType.LEADER, leader, "")
    assert (trial.trial_until > until) is is_extended


def test_a_server_of_too_old_a_release_is_refused_with_the_remedy():
    client = Driver()
    client.connected()
    client.hear([(FrameType.WELCOME, 0, pack([PROTOCOL_VERSION, CLUSTER, 1, 1, "", {}]))])
    client.turn()
    assert "runs a release before 0.10.0" in "".join(client.disconnects)


@pytest.mark.parametrize(("identity", "is_accepted"), [("client/ann", True), ("client/bob", False)])
def test_a_token_file_must_keep_the_identity_of_its_first_token(identity, is_accepted):
    client = Driver()
    client.core.connector.renewal.follow(lambda: Credential("token"))
    client.ready(limits={"identity": "client/ann"})
    client.lose()
    client.wait_for_attempt()
    client.accept(limits={"identity": identity})
    assert client.core.connector.is_welcomed is is_accepted
    assert any("client/bob" in reason for reason in client.disconnects) is not is_accepted
