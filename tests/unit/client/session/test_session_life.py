"""The client's session bookkeeping, rule by rule: signs of life, the local deadline, connections.

Times: the session timeout is 3 s, so a sign of life is due every second, the connection is given up
after a second of silence, and with the drift margin of 0.1 the local deadline is 2.7 s after a
sign.
"""

from __future__ import annotations

import math
from random import Random
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from folkmoot.client.session.queries import AdminRequest
from folkmoot.client.session.session import SessionClient
from folkmoot.core.config import ClientConfig, LimitsConfig
from folkmoot.core.errors import ConnectionLost, OutcomeUnknown, SessionExpired
from folkmoot.core.protocol.client_frames import (
    PROTOCOL_VERSION,
    RESUMED,
    STOOD_STILL,
    UNSERVED,
    FrameType,
)
from folkmoot.core.protocol.codec import pack
from folkmoot.core.types import ConnectionState, Consistency
from tests.support.core.client_driver import CLUSTER, Driver, client_with_target

KEEP_ALIVE = FrameType.KEEP_ALIVE


def numbers(client: Driver) -> list[int]:
    return [frame[3] for frame in client.frames(KEEP_ALIVE)]


# signs of life


def test_a_keep_alive_is_sent_every_third_of_the_timeout() -> None:
    client = Driver().ready()
    client.wait(0.99)
    assert numbers(client) == []
    for number in (1, 2, 3):
        client.wait(1.0)
        assert numbers(client)[-1] == number
        client.receive(FrameType.KEPT, number, 20 + number)
    assert client.state_names == ["connected"]


def test_a_keep_alive_acknowledges_answers_and_events() -> None:
    client = Driver().ready()
    client.opened()
    client.event(33, 0, "e")
    client.wait(1.0)
    assert client.frames(KEEP_ALIVE) == [(7, 1, 33, 1)]


def test_commands_are_signs_of_life() -> None:
    client = Driver().ready()
    target = client.target()
    for sequence in range(1, 9):
        client.wait(0.9)
        client.do(target)
        client.results(sequence, 20 + sequence, [5, 1, None] if sequence == 1 else 1)
    assert numbers(client) == []
    assert client.state_names == ["connected"]
    assert client.core.local_deadline == pytest.approx(client.now + 2.7)


def test_many_events_are_acknowledged_before_a_sign_of_life_is_due() -> None:
    client = Driver(ClientConfig(limits=LimitsConfig(session_events_max=512))).ready()
    client.opened()
    client.event(30, 0, "a", "b")
    assert numbers(client) == []
    client.event(31, 30, "c")
    assert client.frames(KEEP_ALIVE) == [(7, 1, 31, 1)]


def test_many_bytes_of_events_are_acknowledged_early_too() -> None:
    client = Driver(ClientConfig(limits=LimitsConfig(session_event_bytes_max=4096))).ready()
    client.opened()
    client.event(30, 0, bytes(600))
    assert len(numbers(client)) == 1


def test_many_bytes_of_answers_are_acknowledged_early_too() -> None:
    client = Driver(ClientConfig(limits=LimitsConfig(session_result_bytes_max=4096))).ready()
    client.do(client.opened())
    assert numbers(client) == []
    client.results(2, 30, bytes(600))
    assert client.frames(KEEP_ALIVE) == [(7, 2, 0, 1)]


def test_the_timeout_is_asked_for_in_milliseconds() -> None:
    client = Driver(ClientConfig(session_timeout_s=2.5))
    client.accept()
    assert client.frames(FrameType.OPEN_SESSION) == [(b"\1" * 16, 2500, "tester")]


def test_the_server_owes_a_new_session_no_answer_to_a_keep_alive_of_the_old_one() -> None:
    client = Driver().ready()
    client.wait(1.0)
    client.receive(FrameType.SESSION_ENDED, 7, "expired", 50)
    client.session(session_id=60)
    client.wait(0.9)
    assert client.frames(FrameType.READ) == [], "it is not asked whether it serves"


def test_events_are_acknowledged_early_by_the_limit_that_the_server_has_told() -> None:
    client = Driver().ready(limits={"session_events_max": 256})
    client.event(30, 0, "one", "two")
    assert numbers(client) == [1]


# the local deadline


def test_bug_i3_the_local_deadline_counts_from_sending_not_from_the_acknowledgement() -> None:
    client = Driver().ready()
    opened_at = client.now
    assert client.core.local_deadline == pytest.approx(opened_at + 2.7)
    client.wait(1.0)
    sent_at = client.now
    client.wait(0.5)
    assert client.core.local_deadline == pytest.approx(opened_at + 2.7), "not acknowledged"
    client.receive(FrameType.KEPT, 1, 20)
    assert client.core.local_deadline == pytest.approx(sent_at + 2.7)


def test_an_answer_to_a_repeated_command_counts_from_its_first_sending() -> None:
    client, target = client_with_target()
    client.wait(0.5)
    client.do(target)
    sent_at = client.now
    client.lose()
    client.wait(0.5)
    client.reconnect(sequence=2)
    client.results(2, 30, "from the cache, without the log")
    assert client.core.local_deadline == pytest.approx(sent_at + 2.7)


def test_only_frames_that_were_answered_count_as_signs_of_life() -> None:
    client, target = client_with_target()
    client.wait(0.3)
    client.do(target)
    first_at = client.now
    client.wait(0.3)
    client.do(target)
    client.results(2, 30, "the first")
    assert client.core.local_deadline == pytest.approx(first_at + 2.7)


def test_an_answer_to_what_was_sent_before_the_last_acknowledged_sign_changes_nothing() -> None:
    client, target = client_with_target()
    client.wait(0.3)
    client.do(target)
    client.wait(0.7)
    sent_at = client.now
    client.receive(FrameType.KEPT, 1, 20)
    client.results(2, 30, "late")
    assert client.core.local_deadline == pytest.approx(sent_at + 2.7)


def test_an_acknowledgement_of_a_lost_connection_does_not_count() -> None:
    client = Driver().ready()
    client.wait(1.0)
    client.lose()
    client.reconnect(sequence=0)
    before = client.core.local_deadline
    client.receive(FrameType.KEPT, 1, 20)
    assert client.core.local_deadline == before


def test_bug_i3_the_local_deadline_ends_the_session_without_any_network() -> None:
    client, target = client_with_target()
    opened_at = client.now
    sent = client.do(target)
    client.lose()
    unsent = client.do(target)
    client.connected()  # somebody accepts, and never says a word
    while client.core.state is not ConnectionState.EXPIRED:
        client.wait(0.01)
        assert client.now < opened_at + 3.0, "the cluster may grant to another by now"
    assert client.now == pytest.approx(opened_at + 2.7, abs=0.02)
    assert (type(sent.error), type(unsent.error)) == (OutcomeUnknown, SessionExpired)
    assert client.core.local_deadline == float("inf")


def expired_while_suspended() -> Driver:
    client = Driver().ready()
    client.lose()
    client.wait(2.7)
    assert client.core.state is ConnectionState.EXPIRED
    client.sent.clear()
    client.wait_for_attempt()
    client.accept()
    return client


def test_a_doomed_session_that_still_lives_is_closed_before_a_new_one_is_opened() -> None:
    client = expired_while_suspended()
    assert [kind for kind, _ in client.sent] == [FrameType.HELLO, FrameType.RESUME_SESSION]
    client.session()
    assert client.frames(FrameType.CLOSE_SESSION) == [(7,)]
    assert client.core.state is ConnectionState.EXPIRED
    command = client.do(client.target())
    client.receive(FrameType.SESSION_ENDED, 7, "closed", 40)
    assert client.sent[-1][0] is FrameType.OPEN_SESSION
    assert client.frames(FrameType.COMMANDS) == []
    client.session(session_id=41)
    assert command.session_id == 41
    assert client.state_names == ["connected", "suspended", "expired", "connected"]


def test_a_doomed_session_asks_for_nothing_that_it_has_missed() -> None:
    """Reproduces a client that was refused everywhere until its session expired, too (simulator):
    it resumed the session from sequence 1, whose answer it had acknowledged.
    """
    client = expired_while_suspended()
    (_, _, event_index, first), *_ = client.frames(FrameType.RESUME_SESSION)
    assert first > 1 << 40, "a server takes it as one behind the last"
    assert event_index > 1 << 40


def test_a_doomed_session_that_cannot_be_closed_is_left_to_itself() -> None:
    client = expired_while_suspended()
    client.receive(FrameType.REFUSED, "protocol", "whatever the reason")
    client.sent.clear()
    client.wait_for_attempt()
    client.accept()
    assert client.sent[-1][0] is FrameType.OPEN_SESSION
    client.session(session_id=41)
    assert client.core.state is ConnectionState.CONNECTED


def test_a_session_that_no_server_resumes_is_given_up() -> None:
    client = Driver(ClientConfig(session_timeout_s=3600)).ready()
    client.session(timeout_ms=3600_000)
    for _ in range(4):
        client.lose()
        client.wait_for_attempt()
        client.accept()
        client.receive(FrameType.REFUSED, "protocol", "whatever the reason")
    client.wait_for_attempt()
    client.accept()
    assert client.sent[-1][0] is FrameType.OPEN_SESSION
    assert client.now < 110


def test_a_doomed_session_that_is_gone_is_followed_by_a_new_one() -> None:
    client = expired_while_suspended()
    client.receive(FrameType.SESSION_ENDED, 7, "unknown", 40)
    assert client.sent[-1][0] is FrameType.OPEN_SESSION
    assert client.state_names.count("expired") == 1


def test_the_deadline_on_a_connection_that_works_closes_the_session_there() -> None:
    client = Driver().ready()
    while client.core.state is not ConnectionState.EXPIRED:
        client.wait(0.25)
        client.answer_question()  # it has a majority, but no sign of life is acknowledged
    assert client.frames(FrameType.CLOSE_SESSION) == [(7,)]
    assert client.disconnects == []


def test_a_session_that_was_asked_for_long_ago_is_not_trusted_before_a_sign_of_life() -> None:
    """It may be as old as the first asking: commands may go out, but nobody is told CONNECTED."""
    client = Driver(ClientConfig(connect_timeout_s=60))
    client.accept()
    client.wait(10.0)
    client.session()
    assert client.states == []
    assert client.core.local_deadline == float("inf")
    client.receive(FrameType.KEPT, 1, 20)
    assert client.state_names == ["connected"]
    assert client.core.local_deadline == pytest.approx(client.now + 2.7)


def test_a_turn_at_every_deadline_is_enough_and_none_is_idle() -> None:
    """A client that is left alone asks for few turns, and each of them does something."""
    client = Driver().ready()
    for second in range(1, 31):
        turns = 0
        end = client.now + 1.0
        while client.core.deadline() <= end:
            client.now = client.core.deadline()
            client.turn()
            turns += 1
        client.now = end
        assert turns <= 1
        client.receive(FrameType.KEPT, second, 20)


def stall(client: Driver, until: float) -> None:
    """The client has no turn before that time."""
    client.now = until
    client.turn()


def test_nothing_is_sent_under_a_session_from_its_local_deadline_on() -> None:
    client = Driver().ready()
    stall(client, client.core.local_deadline)
    client.do(client.target())
    assert [kind for kind, _ in client.sent if kind is not FrameType.READ] == [
        FrameType.CLOSE_SESSION
    ]


@pytest.mark.parametrize(
    ("went_on_at", "what", "lasted_ms"),
    [(None, UNSERVED, 4000), (100.0, UNSERVED, 4000), (103.0, STOOD_STILL, 2500)],
)
def test_the_next_session_reports_once_whether_the_client_stood_still_since_its_last_sign(
    went_on_at: float | None, what: str, lasted_ms: int
) -> None:
    client = Driver().ready()
    if went_on_at is not None:
        client.core.record_stall(went_on_at, 2.5)
    stall(client, 104.0)
    cause = client.states[-1].cause
    client.receive(FrameType.SESSION_ENDED, 7, "closed", 50)
    client.session(session_id=60)
    client.lose()
    client.wait_for_attempt()
    client.accept()
    client.session(session_id=60)
    reports = [fields[1:] for fields in client.frames(FrameType.ADMIN)]
    assert reports == [("report_loss", [7, b"\1" * 16, what, lasted_ms, cause])]


# states


def test_a_lost_connection_is_suspended_until_the_session_is_resumed() -> None:
    client = Driver().ready()
    client.lose("reset by peer")
    assert (client.state_names, client.states[-1].cause) == (
        ["connected", "suspended"],
        "reset by peer",
    )
    client.reconnect(sequence=0)
    assert client.state_names == ["connected", "suspended", "connected"]
    assert [change.session_id for change in client.states] == [7, 7, 7]


def test_unacknowledged_signs_of_life_suspend_although_the_connection_works() -> None:
    client = Driver().ready()
    for _ in range(5):
        client.wait(0.41)
        client.answer_question()
    assert client.state_names == ["connected", "suspended"]
    client.receive(FrameType.KEPT, 2, 20)
    assert client.state_names == ["connected", "suspended", "connected"]


def test_a_client_does_nothing_until_it_is_started_and_then_connects_at_once() -> None:
    core = SessionClient(["a:1"], ClientConfig(), Random(1), lambda: bytes(16))
    core.tick(0.0)
    assert (core.effects(0.0).connect, core.local_deadline) == ([], math.inf)
    core.start()
    core.effects(0.0)
    core.tick(0.0)
    assert core.effects(0.0).connect == [(1, "a:1")]


def test_from_two_thirds_of_the_timeout_on_no_answer_but_a_sign_of_life_connects_again() -> None:
    client = Driver().ready()
    stall(client, 102.0)
    client.answer_question()
    assert client.state_names == ["connected", "suspended"]


def test_a_sign_that_is_acknowledged_late_connects_only_for_what_is_left_of_its_time() -> None:
    client = Driver().ready()
    client.wait(0.125)
    client.do(client.target())
    stall(client, 102.0)
    client.results(1, 20, [5, None, None])
    client.wait(0.125)
    assert client.state_names == ["connected", "suspended", "connected", "suspended"]


def test_a_server_that_refuses_all_that_it_owes_is_not_doubted_for_that() -> None:
    client = Driver().ready()
    client.read(client.target(), Consistency.LINEARIZABLE)
    client.turn()
    client.receive(FrameType.READ_RESULTS, 1, 20, [None], [[0, "bad_command", "no", None]])
    client.wait(0.9)
    assert len(client.frames(FrameType.READ)) == 1


# who is at the other end


def test_another_cluster_is_refused_with_both_ids_named() -> None:
    client = Driver(addresses=("a:1", "b:1")).ready()
    client.lose()
    client.wait_for_attempt()
    client.accept(cluster=b"somebody-else's!")
    assert not client.core.bound
    assert CLUSTER.hex() in client.disconnects[-1]
    assert b"somebody-else's!".hex() in client.disconnects[-1]
    assert client.disconnects[-1] in client.core.connector.describe()


def test_the_cluster_that_was_seen_first_is_named_in_the_next_hello() -> None:
    client = Driver().ready()
    client.lose()
    client.reconnect(sequence=0)
    assert client.frames(FrameType.HELLO)[-1][2] == CLUSTER


def test_a_server_that_makes_no_sense_before_its_welcome_is_left_at_once() -> None:
    client = Driver(addresses=("a:1", "b:1"))
    client.connected()
    client.turn()
    client.hear([(FrameType.KEPT, 0, b"nonsense")])
    client.turn()
    client.wait(0.2)
    assert len(client.connecting) == 2


def test_another_protocol_version_is_refused_with_both_named() -> None:
    client = Driver()
    client.connected()
    client.receive(FrameType.WELCOME, 9, CLUSTER, 1, 1, "a:1", {})
    assert client.disconnects == ["a:1 speaks protocol version 9, this client 2"]


def test_a_refusal_is_remembered_as_the_cause() -> None:
    client = Driver()
    client.connected()
    client.receive(FrameType.REFUSED, "protocol", "the client speaks version 1, this server 9")
    assert "the client speaks version 1, this server 9" in client.core.connector.describe()


# admin requests


def test_admin_requests_need_a_connection_but_no_session() -> None:
    client = Driver()
    request = AdminRequest("status", ("all",))
    client.core.ask(request)
    client.accept(leader=0)
    assert client.frames(FrameType.ADMIN) == [(1, "status", ["all"])]
    client.receive(FrameType.ADMIN_RESULT, 1, None, {"node_id": 1})
    assert (request.value, client.admin) == ({"node_id": 1}, [request])


def test_an_admin_error_is_raised_as_its_class() -> None:
    client = Driver().ready()
    request = AdminRequest("transfer", ())
    client.core.ask(request)
    client.turn()
    client.receive(FrameType.ADMIN_RESULT, 1, "connection_lost", "node 3 is away")
    assert isinstance(request.error, ConnectionLost)


def test_an_admin_request_that_was_sent_is_never_sent_twice() -> None:
    client = Driver().ready()
    request = AdminRequest("transfer", ())
    client.core.ask(request)
    client.turn()
    client.lose()
    assert isinstance(request.error, OutcomeUnknown)
    client.reconnect(sequence=0)
    assert len(client.frames(FrameType.ADMIN)) == 1


def test_an_admin_request_waits_for_a_server_that_has_greeted() -> None:
    client = Driver()
    client.connected()
    client.core.ask(AdminRequest("status", ()))
    client.turn()
    assert client.frames(FrameType.ADMIN) == []


# whatever comes


FRAMES = st.lists(
    st.tuples(
        st.integers(0, 21),
        st.one_of(
            st.binary(max_size=40),
            st.lists(
                st.one_of(
                    st.integers(-1, 70),
                    st.just(7),
                    st.none(),
                    st.text(max_size=3),
                    st.binary(max_size=3),
                    st.lists(st.integers(0, 9), max_size=4),
                    st.lists(st.lists(st.integers(0, 9), max_size=4), max_size=2),
                ),
                max_size=6,
            ).map(pack),
        ),
    ),
    max_size=5,
)


@pytest.mark.slow
@given(FRAMES)
def test_no_bytes_of_a_server_raise_out_of_the_bookkeeping(frames: list[tuple[int, bytes]]) -> None:
    client, target = client_with_target()
    client.issue(target)
    query = client.read(target, Consistency.LINEARIZABLE)
    client.core.ask(AdminRequest("status", ()))
    client.turn()
    client.hear([(kind, 0, body) for kind, body in frames])
    client.turn()
    client.core.abandon("over", client.now)
    client.turn()
    ended: list[Any] = [one for one in client.answers if one is query]
    assert len(ended) == 1, "and every operation ends exactly once"


@pytest.mark.slow
@given(FRAMES, st.dictionaries(st.sampled_from(["session_window", "else"]), st.integers(-1, 1)))
def test_no_bytes_of_a_server_that_is_tried_disturb_the_session(
    frames: list[tuple[int, bytes]], limits: dict[str, int]
) -> None:
    client = Driver().ready(leader=2, leader_address="lead:1")
    trial = client.trial_peer
    assert trial is not None
    client.core.received(trial.number, [(kind, 0, body) for kind, body in frames], client.now)
    client.turn()
    assert (client.core.bound, client.state_names) == (True, ["connected"])
    if client.trial:
        welcome = (PROTOCOL_VERSION, CLUSTER, 2, 2, "lead:1", limits)
        client.trial_receives(FrameType.WELCOME, *welcome)
    client.lose()
    client.turn()


# a crowd that comes back


CROWD = {"sessions": 4096}


def lost_and_connected(limits: dict[str, Any]) -> Driver:
    """A client that has lost its server, and is connected to another, a second after its sign."""
    client = Driver().ready(limits=limits)
    client.wait(1.0)
    client.lose()
    client.wait_for_attempt()
    client.sent.clear()
    client.connected()
    client.turn()
    return client


def test_the_session_is_asked_for_with_the_first_packet() -> None:
    """A server that has thousands to greet comes to each of them once, not twice."""
    client = lost_and_connected({})
    assert [kind for kind, _ in client.sent] == [FrameType.HELLO, FrameType.RESUME_SESSION]
    client.receive(FrameType.WELCOME, PROTOCOL_VERSION, CLUSTER, 2, 2, "", {})
    client.session()
    assert client.core.bound
    assert len(client.frames(FrameType.RESUME_SESSION)) == 1


def test_resuming_is_a_sign_of_life_once_that_is_acknowledged_and_not_before() -> None:
    client = lost_and_connected(CROWD)
    asked_at, before = client.now, client.core.local_deadline
    client.wait(0.2)
    client.receive(FrameType.WELCOME, PROTOCOL_VERSION, CLUSTER, 2, 2, "", CROWD)
    client.session()
    assert client.frames(FrameType.KEEP_ALIVE) == []
    client.receive(FrameType.KEPT, 1, 20)  # of the connection before
    assert client.core.local_deadline == before
    client.receive(FrameType.KEPT, RESUMED, 21)
    assert client.core.local_deadline == pytest.approx(asked_at + 2.7)
    client.wait(0.7)
    assert client.frames(FrameType.KEEP_ALIVE) == []
    client.wait(0.11)
    assert len(client.frames(FrameType.KEEP_ALIVE)) == 1, "a third of the timeout after the last"


def test_another_sign_follows_where_that_of_resuming_was_lost_or_is_none() -> None:
    client = lost_and_connected(CROWD)
    client.receive(FrameType.WELCOME, PROTOCOL_VERSION, CLUSTER, 2, 2, "", CROWD)
    client.session()
    client.wait(0.31)
    assert len(client.frames(FrameType.KEEP_ALIVE)) == 1
