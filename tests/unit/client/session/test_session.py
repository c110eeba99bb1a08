"""The client's session bookkeeping, rule by rule: commands, answers, resuming, events."""

from __future__ import annotations

import math
from typing import Any

import pytest

from folkmoot.client.session.pipeline import Command
from folkmoot.client.session.queries import AdminRequest, Query
from folkmoot.client.session.traffic import PAUSE_S
from folkmoot.core.config import ClientConfig, LimitsConfig, limits_for_clients
from folkmoot.core.errors import (
    ClosedError,
    ConditionFailed,
    OutcomeUnknown,
    Overloaded,
    ResourceDeleted,
    SessionExpired,
)
from folkmoot.core.protocol.client_frames import NO_TIMEOUT_MS, FrameType
from folkmoot.core.protocol.codec import pack
from folkmoot.core.types import ConnectionState, Consistency
from tests.support.core.client_driver import Driver, client_with_target

COMMANDS, RESULTS = FrameType.COMMANDS, FrameType.RESULTS


def config(**limits: Any) -> ClientConfig:
    return ClientConfig(limits=LimitsConfig(**limits))


def names(frame: Any) -> list[str]:
    return [operation[1] for operation in frame[4]]


# commands


def test_all_commands_of_one_turn_travel_in_one_frame() -> None:
    client = Driver().ready()
    target = client.target()
    for name in ("a", "b", "c"):
        client.issue(target, name)
    client.turn()
    by_name = ["n", "counter", 1, {}]
    assert client.sent == [
        (COMMANDS, (7, 1, 0, 0, [[by_name, "a", []], [by_name, "b", []], [by_name, "c", []]]))
    ]


def test_a_command_withdrawn_before_it_was_sent_uses_no_sequence() -> None:
    client = Driver().ready()
    target = client.target()
    first, given_up, last = (client.issue(target, name) for name in "abc")
    assert client.core.pipeline.withdraw(given_up)
    client.turn()
    assert (first.sequence, given_up.sequence, last.sequence) == (1, 0, 2)
    assert names(client.frames(COMMANDS)[0]) == ["a", "c"]


def test_a_command_given_up_after_sending_keeps_its_place() -> None:
    client = Driver().ready()
    command = client.do(client.target())
    assert not client.core.pipeline.withdraw(command)
    assert client.do(client.target()).sequence == 2
    client.results(1, 20, [5, "a", None], [6, "b", None])
    assert command.answered


def test_commands_wait_until_there_is_a_session() -> None:
    client = Driver()
    client.accept()
    command = client.do(client.target())
    assert client.frames(COMMANDS) == []
    client.session()
    assert (command.sequence, len(client.frames(COMMANDS))) == (1, 1)


def test_answers_are_matched_by_sequence_and_acknowledged_by_the_next_frame() -> None:
    client = Driver().ready()
    target = client.target()
    commands = [client.do(target, name) for name in "abc"]
    client.results(1, 21, [5, "A", None], [5, "B", None])
    assert [command.value for command in commands] == ["A", "B", None]
    assert [command.index for command in commands] == [20, 21, 0]
    client.do(target)
    assert client.frames(COMMANDS)[-1][2] == 2, "low water"


def test_the_id_comes_with_the_first_answer_and_is_used_from_then_on() -> None:
    client = Driver().ready()
    target = client.target()
    command = client.do(target)
    client.results(1, 20, [5, 1, "bounds differ"])
    assert (command.value, command.note, target.id) == (1, "bounds differ", 5)
    again = client.do(target)
    assert client.frames(COMMANDS)[-1][4] == [[5, "add", []]]
    client.results(2, 21, 2)
    assert (again.value, again.note) == (2, None)


def test_an_error_is_the_answer_of_its_own_command_only() -> None:
    client, target = client_with_target()
    commands = [client.issue(target) for _ in range(3)]
    client.turn()
    client.results(2, 30, 1, None, 3, errors=[[1, "condition_failed", "no", {"version": 4}]])
    assert [command.value for command in commands] == [1, None, 3]
    error = commands[1].error
    assert isinstance(error, ConditionFailed)
    assert error.data == {"version": 4}


def test_bug_g1_a_repeated_answer_completes_nothing_twice() -> None:
    client, target = client_with_target()
    client.do(target)
    client.results(2, 30, "x")
    client.results(2, 30, "x")
    client.results(1, 20, [5, None, None], "y")
    assert [command.value for command in client.answers] == ["x"]
    assert client.disconnects == []


@pytest.mark.parametrize(
    ("first", "values"), [(3, ["skips sequence 2"]), (2, ["a", "b", "never sent"])]
)
def test_answers_that_do_not_fit_end_the_connection_not_the_session(
    first: int, values: list[Any]
) -> None:
    client, target = client_with_target()
    commands = [client.do(target), client.do(target)]
    client.results(first, 30, *values)
    assert len(client.disconnects) == 1
    assert not any(command.answered for command in commands)
    client.reconnect(sequence=3)
    client.results(2, 30, "a", "b")
    assert [command.value for command in commands] == ["a", "b"]


def test_no_more_than_the_window_is_in_flight() -> None:
    client = Driver(config(session_window=4)).ready()
    target = client.target()
    for _ in range(6):
        client.issue(target)
    client.turn()
    assert [len(frame[4]) for frame in client.frames(COMMANDS)] == [4]
    client.results(1, 20, [5, 1, None])
    assert [len(frame[4]) for frame in client.frames(COMMANDS)] == [4, 1]
    client.results(2, 23, *[[5, 1, None]] * 3)
    assert [len(frame[4]) for frame in client.frames(COMMANDS)] == [4, 1, 1]


def test_no_more_than_the_window_of_bytes_is_in_flight() -> None:
    client = Driver(ClientConfig(window_bytes=4096)).ready()
    target = client.target()
    for _ in range(4):
        client.issue(target, "set", bytes(1800))
    client.turn()
    assert client.core.pipeline.last_sequence == 2
    client.results(1, 20, [5, 1, None])
    assert client.core.pipeline.last_sequence == 3


def test_one_command_larger_than_the_window_of_bytes_goes_alone() -> None:
    client = Driver(ClientConfig(window_bytes=4096)).ready()
    target = client.target()
    client.do(target, "set", bytes(9000))
    client.do(target, "set", b"")
    assert client.core.pipeline.last_sequence == 1
    client.results(1, 20, [5, 1, None])
    assert client.core.pipeline.last_sequence == 2


def test_frames_are_cut_at_about_frame_bytes() -> None:
    client = Driver(ClientConfig(frame_bytes=1024)).ready()
    target = client.target()
    for size in (400, 400, 400, 3000, 10):
        client.issue(target, "set", bytes(size))
    client.turn()
    frames = client.frames(COMMANDS)
    assert [(frame[1], len(frame[4])) for frame in frames] == [(1, 2), (3, 1), (4, 1), (5, 1)]


def test_refused_commands_fail_as_not_applied_and_give_their_sequences_back() -> None:
    client, target = client_with_target()
    kept = client.do(target)
    refused = [client.do(target), client.do(target)]
    client.receive(FrameType.REFUSED_COMMANDS, 3, "overloaded", "65 MB wait")
    assert client.answers == refused
    assert all(isinstance(command.error, Overloaded) for command in refused)
    client.results(2, 30, "kept")
    assert kept.value == "kept"
    assert client.do(target).sequence == 3


def test_a_command_sent_on_an_earlier_connection_is_never_reported_as_refused() -> None:
    """The first copy may be in the log: the sequence must not be used for anything else."""
    client, target = client_with_target()
    command = client.do(target)
    client.lose()
    client.reconnect(sequence=1)
    fresh = client.do(target)
    client.receive(FrameType.REFUSED_COMMANDS, 2, "overloaded", "full")
    assert [type(answer.error) for answer in client.answers] == [Overloaded]
    assert client.answers == [fresh]
    assert not command.answered
    client.reconnect(sequence=1)
    assert client.frames(COMMANDS)[-1][1] == 2
    client.results(2, 30, "late")
    assert command.value == "late"


# resuming


def test_bug_g9_resuming_repeats_exactly_what_has_no_answer() -> None:
    client, target = client_with_target()
    commands = [client.do(target, name) for name in "abcd"]
    client.results(2, 30, "A")
    client.event(31, 0, "e")
    client.lose()
    client.sent.clear()
    client.reconnect(sequence=3)
    assert client.frames(FrameType.RESUME_SESSION) == [(7, b"\1" * 16, 31, 3)]
    assert [(frame[1], names(frame)) for frame in client.frames(COMMANDS)] == [(3, ["b", "c", "d"])]
    client.results(3, 40, "B", "C", "D")
    assert [command.value for command in commands] == ["A", "B", "C", "D"]
    assert client.do(target).sequence == 6


def test_bug_g8_commands_issued_during_an_outage_follow_the_resent_ones() -> None:
    client, target = client_with_target()
    client.do(target, "before")
    client.lose()
    client.sent.clear()
    client.do(target, "meanwhile")
    assert client.frames(COMMANDS) == []
    client.reconnect(sequence=1)
    assert [(frame[1], names(frame)) for frame in client.frames(COMMANDS)] == [
        (2, ["before"]),
        (3, ["meanwhile"]),
    ]


def test_a_command_is_repeated_with_the_very_bytes_it_was_sent_with() -> None:
    """By name, although the id is known meanwhile: the answer's shape goes by the first sending."""
    client = Driver().ready()
    target = client.target()
    first, second = client.issue(target, "a"), client.do(target, "b")
    client.results(1, 20, [5, "A", None])
    client.lose()
    client.sent.clear()
    client.reconnect(sequence=2)
    assert client.frames(COMMANDS)[0][4] == [[["n", "counter", 1, {}], "b", []]]
    client.results(2, 21, [5, "B", None])
    assert (first.value, second.value) == ("A", "B")


def test_a_session_that_another_client_uses_is_noticed() -> None:
    client = Driver().ready()
    client.lose()
    client.reconnect(sequence=9)
    assert "another client" in client.disconnects[-1]


def test_opening_is_repeated_with_the_same_secret() -> None:
    client = Driver()
    client.accept()
    client.lose()
    client.wait_for_attempt()
    client.accept()
    secrets = [fields[0] for fields in client.frames(FrameType.OPEN_SESSION)]
    assert secrets == [b"\1" * 16] * 2


def test_nothing_of_a_connection_counts_once_it_was_given_up() -> None:
    """Reproduces a read that did not see its own session's command.

    The command was refused when it was sent again, and the server answered the read behind it.
    """
    client, target = client_with_target()
    command = client.do(target)
    client.lose()
    client.reconnect(sequence=1)
    read = client.read(target, Consistency.SEQUENTIAL)
    client.turn()
    refusal = pack([command.sequence, Overloaded.code, "too many"])
    client.hear([(FrameType.REFUSED_COMMANDS, 0, refusal)])
    request_id = client.frames(FrameType.READ)[-1][0]
    answer = pack([request_id, 21, [0], None])
    client.hear([(FrameType.READ_RESULTS, 0, answer)])
    client.turn()
    assert not read.answered
    assert not command.answered
    assert client.disconnects


def test_commands_refused_as_malformed_everywhere_do_not_block_the_client_for_ever() -> None:
    client = Driver().ready()
    command = client.do(client.target())
    for _ in range(3):
        client.receive(FrameType.REFUSED, "protocol", "cannot be decoded")
        if not command.answered:
            client.reconnect(sequence=0)
    assert isinstance(command.error, OutcomeUnknown)
    assert "cannot be decoded" in str(command.error)


def test_a_read_refused_as_malformed_everywhere_ends_and_the_session_lives() -> None:
    """Reproduces a client that sent a read again and again, until its session was lost."""
    client = Driver().ready()
    call = client.do(client.opened())
    query = client.read(client.target(), Consistency.LINEARIZABLE)
    client.turn()
    for _ in range(3):
        client.receive(FrameType.REFUSED, "protocol", "READ: field 3 is wrong")
        client.reconnect(sequence=1)
    assert "field 3" in str(query.error)
    client.results(2, 30, "fine")
    assert (call.value, client.state_names.count("expired")) == ("fine", 0)


def test_progress_between_refusals_counts_them_anew() -> None:
    client, target = client_with_target()
    for sequence in range(2, 8):
        command = client.do(target)
        client.receive(FrameType.REFUSED, "protocol", "a bad day")
        client.reconnect(sequence=sequence)
        client.results(sequence, 30 + sequence, "fine")
        assert command.value == "fine"


def refuse(client: Driver, times: int) -> None:
    """So many servers in a row cannot decode what they get, and the next gives the session."""
    for _ in range(times):
        client.receive(FrameType.REFUSED, "protocol", "cannot be decoded")
        client.reconnect(sequence=client.core.pipeline.low_water)


def test_each_read_is_tried_three_times_before_it_ends_as_malformed() -> None:
    client = Driver().ready()
    for _ in range(2):
        query = client.read(client.target(), Consistency.LINEARIZABLE)
        client.turn()
        refuse(client, 2)
        assert not query.answered
        refuse(client, 1)
        assert query.answered


def test_an_answer_or_a_new_session_gives_commands_three_tries_again() -> None:
    client = Driver().ready()
    client.do(client.target())
    refuse(client, 2)
    client.results(1, 20, [5, None, None])
    client.do(client.target())
    refuse(client, 2)
    assert "expired" not in client.state_names
    end(client)
    client.session()
    command = client.do(client.target())
    refuse(client, 2)
    assert not command.answered


def test_refusals_cost_no_session_that_has_nothing_under_way() -> None:
    client = Driver().ready()
    refuse(client, 4)
    assert "expired" not in client.state_names


def test_refusals_for_other_reasons_than_malformed_frames_end_no_command() -> None:
    client = Driver().ready()
    command = client.do(client.target())
    for _ in range(4):
        client.receive(FrameType.REFUSED, "overloaded", "too many connections")
        client.reconnect(sequence=0)
    assert not command.answered


@pytest.mark.parametrize(("resumes", "session_id"), [(False, 7), (True, 8)])
def test_a_session_that_was_not_asked_for_ends_the_connection(
    resumes: bool, session_id: int
) -> None:
    client = Driver().ready()
    if resumes:
        client.lose()
        client.wait_for_attempt()
        client.accept()
    client.session(session_id)
    assert client.disconnects == [f"received SESSION {session_id} without requesting it"]


def test_a_refusal_before_the_session_is_resumed_ends_no_command() -> None:
    client = Driver().ready()
    command = client.do(client.target())
    client.lose()
    client.wait_for_attempt()
    client.accept()
    client.receive(FrameType.REFUSED_COMMANDS, 1, "overloaded", "no room")
    assert not command.answered, "the last server may have taken it"


def test_a_frame_that_only_clients_send_ends_the_connection() -> None:
    client = Driver().ready()
    client.receive(FrameType.CLOSE_SESSION, 7)
    assert client.disconnects == ["frame type 7 is not for a client"]


# the session's end


def end(client: Driver, reason: str = "expired", index: int = 50) -> None:
    client.receive(FrameType.SESSION_ENDED, 7, reason, index)


def test_bug_g14_sent_commands_end_unknown_and_unsent_ones_as_not_applied() -> None:
    client = Driver(config(session_window=1)).ready()
    target = client.opened()
    sent, unsent = client.issue(target), client.issue(target)
    client.turn()
    end(client)
    assert (type(sent.error), type(unsent.error)) == (OutcomeUnknown, SessionExpired)
    assert sent.error is not None
    assert sent.error.applied == "maybe"
    client.sent.clear()
    client.session(session_id=60)
    assert client.frames(COMMANDS) == [], "nothing is sent again under the new session"


def test_after_the_end_a_new_session_is_opened_with_a_new_secret() -> None:
    client = Driver().ready()
    end(client)
    assert [fields[0] for fields in client.frames(FrameType.OPEN_SESSION)] == [b"\2" * 16]
    client.session(session_id=60)
    assert client.state_names == ["connected", "expired", "connected"]
    assert [change.session_id for change in client.states] == [7, 7, 60]
    assert client.states[1].index == 50


def test_resources_open_again_by_name_in_the_new_session() -> None:
    client, target = client_with_target()
    end(client)
    client.session(session_id=60)
    command = client.do(target)
    assert client.frames(COMMANDS)[-1][4] == [[["n", "counter", 1, {}], "add", []]]
    assert (command.sequence, command.session_id) == (1, 60)


def test_a_command_answered_with_the_sessions_end_ends_the_session() -> None:
    client, target = client_with_target()
    command = client.do(target)
    client.results(2, 30, None, errors=[[0, "session_expired", "gone", None]])
    assert isinstance(command.error, SessionExpired)
    assert client.state_names[-1] == "expired"


def test_events_and_answers_of_an_ended_session_are_passed_over() -> None:
    client, target = client_with_target()
    command = client.do(target)
    end(client)
    client.results(2, 30, "late")
    client.event(51, 0, "late")
    assert isinstance(command.error, OutcomeUnknown)
    assert client.events == []
    assert client.disconnects == []


def test_a_client_without_a_session_ignores_the_end_of_session_zero() -> None:
    client = Driver()
    client.accept()
    client.sent.clear()
    client.receive(FrameType.SESSION_ENDED, 0, "unknown", 50)
    assert (client.sent, client.state_names) == ([], [])


def test_a_command_that_failed_while_waiting_for_a_session_is_never_sent() -> None:
    client, error = Driver(), ClosedError("no server can start")
    command = client.issue(client.target())
    client.core.fail_waiting(error)
    assert (command.error, client.core.pipeline.outbox) == (error, {})
    client.accept()
    client.session()
    assert COMMANDS not in [kind for kind, _ in client.sent]


def test_the_end_of_another_session_is_passed_over() -> None:
    client = Driver().ready()
    client.receive(FrameType.SESSION_ENDED, 6, "expired", 50)
    assert client.state_names == ["connected"]


def test_an_answer_that_ends_the_session_tells_at_which_index() -> None:
    client = Driver().ready()
    client.do(client.target())
    client.results(1, 50, None, errors=[[0, "session_expired", "it is gone", None]])
    assert (client.states[-1].state, client.states[-1].index) == (ConnectionState.EXPIRED, 50)


def test_a_new_session_acknowledges_nothing_of_the_old_one() -> None:
    client, target = client_with_target()
    client.event(30, 0, "tick")
    end(client)
    client.session(session_id=60)
    client.do(target)
    assert client.frames(COMMANDS)[-1][:4] == (60, 1, 0, 0)


# closing


def test_closing_sends_what_was_issued_and_then_closes_the_session() -> None:
    client, target = client_with_target()
    command = client.issue(target, "last")
    client.core.close(client.now)
    client.turn()
    assert [kind for kind, _ in client.sent] == [COMMANDS, FrameType.CLOSE_SESSION]
    client.results(2, 30, "done")
    end(client, "closed")
    assert command.value == "done"
    assert client.core.state is ConnectionState.CLOSED


def test_closing_while_suspended_resumes_to_close() -> None:
    client = Driver().ready()
    client.lose()
    client.core.close(client.now)
    client.sent.clear()
    client.reconnect(sequence=0)
    assert client.frames(FrameType.CLOSE_SESSION) == [(7,)]
    end(client, "closed")
    assert client.core.state is ConnectionState.CLOSED
    assert client.core.deadline() == float("inf")


def test_closing_without_a_session_is_immediate() -> None:
    client = Driver()
    waiting = client.do(client.target())
    query = client.read(client.target(), Consistency.LINEARIZABLE)
    client.core.close(client.now)
    client.turn()
    assert client.core.state is ConnectionState.CLOSED
    assert type(waiting.error) is type(query.error) is ClosedError


def test_closing_in_a_hurry_waits_for_no_connection() -> None:
    client = Driver().ready()
    client.lose()
    client.core.close(client.now, hurried=True)
    client.turn()
    assert client.core.state is ConnectionState.CLOSED


def test_abandoning_leaves_no_operation_without_an_end() -> None:
    client = Driver(config(session_window=1)).ready()
    target = client.target()
    sent, unsent = client.issue(target), client.issue(target)
    query = client.read(target, Consistency.LINEARIZABLE)
    client.turn()
    client.core.abandon("the test ends", client.now)
    client.turn()
    assert [type(one.error) for one in (sent, unsent, query)] == [
        OutcomeUnknown,
        ClosedError,
        ClosedError,
    ]
    assert client.disconnects == ["the test ends"]


def test_abandoning_ends_admin_requests_whether_they_were_sent_or_not() -> None:
    client = Driver().ready()
    sent, unsent = AdminRequest("status", ()), AdminRequest("status", ())
    client.core.ask(sent)
    client.turn()
    client.core.ask(unsent)
    client.core.abandon("enough", client.now)
    client.turn()
    assert set(client.admin) == {sent, unsent}
    assert type(sent.error) is OutcomeUnknown


def test_a_client_is_closed_once_and_then_needs_no_turn() -> None:
    client = Driver().ready()
    for _ in range(2):
        client.core.close(client.now)
        client.turn()
    assert client.frames(FrameType.CLOSE_SESSION) == [(7,)]
    for _ in range(2):
        client.core.abandon("enough", client.now)
        client.turn()
    assert (client.state_names, client.core.due_at) == (["connected", "closed"], math.inf)


def test_a_closed_client_does_not_expire_when_its_connection_ends_late() -> None:
    client = Driver().ready()
    client.core.abandon("enough", client.now)
    client.wait(10.0)
    client.lose()
    assert client.state_names == ["connected", "closed"]


def test_a_session_that_is_over_does_not_expire_again_when_its_deadline_is_noticed_late() -> None:
    doomed, closed = Driver().ready(), Driver().ready()
    doomed.wait(2.8)
    closed.core.abandon("enough", closed.now)
    for client in (doomed, closed):
        client.core.deadline_passed(client.now)
        client.turn()
    assert [one.state_names.count("expired") for one in (doomed, closed)] == [1, 0]


def test_a_client_that_cannot_go_on_says_why_once() -> None:
    client = Driver()
    client.connected()
    client.receive(FrameType.REFUSED, "permission_denied", "unknown token")
    client.lose()
    assert (client.warnings, client.state_names) == (
        ["this client is closing: unknown token"],
        ["closed"],
    )


def test_closing_waits_for_the_server_no_longer_than_the_local_deadline() -> None:
    client = Driver().ready()
    client.core.close(client.now)
    client.wait(2.8)
    assert client.state_names[-2:] == ["expired", "closed"]


# events


def test_events_are_routed_to_their_target_in_order() -> None:
    client = Driver().ready()
    one, two = client.opened("one", 5), client.opened("two", 6)
    client.event(30, 0, "a", "b", resource=5)
    client.event(31, 30, "c", resource=6)
    assert [(event.target, event.index, event.payload) for event in client.events] == [
        (one, 30, "a"),
        (one, 30, "b"),
        (two, 31, "c"),
    ]


def test_bug_h1_repeated_events_are_dropped() -> None:
    client = Driver().ready()
    client.opened()
    client.event(30, 0, "a")
    client.event(31, 30, "b")
    client.event(30, 0, "a")
    client.event(31, 30, "b")
    assert [event.payload for event in client.events] == ["a", "b"]
    assert client.disconnects == []


def test_bug_h1_a_missing_event_forces_a_resume_from_the_last_one_received() -> None:
    client = Driver().ready()
    client.opened()
    client.event(30, 0, "a")
    client.event(35, 32, "c")
    assert [event.payload for event in client.events] == ["a"]
    assert "missing" in client.disconnects[0]
    client.reconnect(sequence=1)
    assert client.frames(FrameType.RESUME_SESSION)[-1][2] == 30
    client.event(32, 30, "b")
    client.event(35, 32, "c")
    assert [event.payload for event in client.events] == ["a", "b", "c"]


def test_a_chain_that_reaches_further_back_is_accepted() -> None:
    """After the server has dropped events (a resync), a batch may follow one before our last."""
    client = Driver().ready()
    client.opened()
    client.event(30, 0, "a")
    client.event(36, 20, "resync")
    assert [event.payload for event in client.events] == ["a", "resync"]


def test_deleted_marks_the_target_for_its_holders() -> None:
    client, target = client_with_target()
    client.receive(FrameType.EVENTS, [[30, 0, [pack([5, "deleted", None])]]])
    assert target.deleted
    assert [event.kind for event in client.events] == ["deleted"]


def test_a_name_that_is_made_anew_by_a_command_under_way_is_the_new_resource() -> None:
    """Reproduces a session that had a resource open and heard nothing of it (simulator, resources
    that break): between two commands by name the first resource was deleted.
    """
    client = Driver().ready()
    target = client.target()
    client.do(target)
    client.do(target)
    client.results(1, 41, [5, 0, None], [41, 0, None])
    client.receive(FrameType.EVENTS, [[40, 0, [pack([5, "deleted", None])]]])
    client.receive(FrameType.EVENTS, [[50, 40, [pack([41, "changed", 7])]]])
    assert (target.id, target.deleted) == (41, False)
    assert [event.kind for event in client.events] == ["changed"]


def test_an_answer_that_says_deleted_marks_the_target() -> None:
    client, target = client_with_target()
    command = client.do(target)
    client.results(2, 30, None, errors=[[0, "resource_deleted", "gone", None]])
    assert isinstance(command.error, ResourceDeleted)
    assert target.deleted


# commands that are done together


def together(client: Driver, size: int, count: int = 3) -> list[Command]:
    target = client.target("t")
    calls = [Command(target, "set", (number, b"x" * size)) for number in range(count)]
    client.core.pipeline.issue_together(calls)
    return calls


def numbers(client: Driver) -> list[list[int]]:
    """Take a turn; return the first argument of each command, by frame."""
    client.sent.clear()
    client.turn()
    return [[one[2][0] for one in frame[4]] for frame in client.frames(COMMANDS)]


def test_commands_that_are_together_leave_in_one_frame() -> None:
    """Also where they are larger than others may be, and another would not fit any more."""
    client = Driver().ready()
    frame_bytes = client.core.pipeline.frame_bytes
    client.core.pipeline.pace_bytes = client.core.pipeline.window_bytes
    client.issue(client.target(), "add", 9, b"x" * (frame_bytes // 2))
    together(client, frame_bytes // 4)
    together(client, frame_bytes // 2)
    client.issue(client.target(), "add", 8)
    assert numbers(client) == [[9], [0, 1, 2], [0, 1, 2], [8]]
    client.lose()
    client.sent.clear()
    client.reconnect(sequence=0)
    frames = [[one[2][0] for one in frame[4]] for frame in client.frames(COMMANDS)]
    assert frames == [[9], [0, 1, 2], [0, 1, 2], [8]]


def test_commands_that_are_together_wait_until_the_window_has_room_for_all() -> None:
    client = Driver().ready(limits={"session_window": 4})
    first = [client.issue(client.target(), "add", number) for number in (7, 8)]
    together(client, 1)
    assert numbers(client) == [[7, 8]]
    client.results(first[0].sequence, 30, [5, None, None])
    assert [len(frame[4]) for frame in client.frames(COMMANDS)[1:]] == [3]


def test_one_that_is_taken_back_takes_all_with_it() -> None:
    client = Driver()
    _, second, _ = together(client, 1)
    assert client.core.pipeline.withdraw(second)
    assert not client.core.pipeline.outbox


# letting resources go


def test_a_released_target_is_closed_before_a_new_one_of_its_name_opens_it() -> None:
    client, target = client_with_target()
    client.core.traffic.release(target)
    client.issue(client.target(), "again")
    client.turn()
    assert client.frames(COMMANDS)[0][4] == [
        [0, "close", [[5]]],
        [["n", "counter", 1, {}], "again", []],
    ]


def closed(client: Driver) -> list[int]:
    """Take a turn; return which resources are closed in it."""
    client.sent.clear()
    client.turn()
    frames = client.frames(COMMANDS)
    return [operation[2][0][0] for frame in frames for operation in frame[4]]


def test_a_resource_that_could_not_be_closed_is_retried_with_the_next_close() -> None:
    """As the session owned something in it."""
    client = Driver().ready()
    release = client.core.traffic.release
    first, second, third, fourth = [client.opened(f"r{number}", number) for number in range(5, 9)]
    release(first)
    assert closed(client) == [5]
    client.results(5, 30, [5])
    used = client.target("r5")
    release(second)
    assert closed(client) == [6], "the first is in use again"
    client.results(6, 31, [])
    release(used)
    release(third)
    assert closed(client) == [5, 7]
    client.results(7, 32, [5], [])
    release(fourth)
    assert closed(client) == [8, 5]
    client.results(9, 33, [], [])
    release(client.opened("r9", 9))
    assert closed(client) == [9]


def test_a_target_that_somebody_names_anew_already_is_not_closed() -> None:
    client, target = client_with_target()
    newer = client.target()
    client.core.traffic.release(target)
    client.do(newer)
    assert [operation[1] for operation in client.frames(COMMANDS)[0][4]] == ["add"]


def test_a_target_that_was_never_opened_is_not_closed() -> None:
    client = Driver().ready()
    client.core.traffic.release(client.target())
    client.turn()
    assert client.frames(COMMANDS) == []


# reads


def test_reads_of_one_turn_share_a_frame_per_consistency() -> None:
    client = Driver().ready()
    target = client.target()
    first = client.read(target, Consistency.LINEARIZABLE)
    lease = client.read(target, Consistency.LEASE)
    second = client.read(target, Consistency.LINEARIZABLE)
    client.turn()
    frames = client.frames(FrameType.READ)
    assert [(frame[1], len(frame[4])) for frame in frames] == [("linearizable", 2), ("lease", 1)]
    client.receive(FrameType.READ_RESULTS, frames[1][0], 12, ["lease"], None)
    client.receive(FrameType.READ_RESULTS, frames[0][0], 11, ["a", "b"], None)
    assert [(one.value, one.index) for one in (first, second, lease)] == [
        ("a", 11),
        ("b", 11),
        ("lease", 12),
    ]


def test_a_sequential_read_names_the_last_command_and_the_highest_index_seen() -> None:
    client, target = client_with_target()
    client.event(33, 0, "e")
    client.issue(target)
    client.read(target, Consistency.SEQUENTIAL)
    client.turn()
    kinds = [kind for kind, _ in client.sent]
    assert kinds == [COMMANDS, FrameType.READ]
    assert client.frames(FrameType.READ)[0][2:4] == (33, 2)


def test_a_sequential_read_waits_until_commands_issued_before_it_are_sent() -> None:
    client = Driver(config(session_window=1)).ready()
    target = client.opened()
    client.issue(target, "a")
    client.issue(target, "b")
    client.read(target, Consistency.SEQUENTIAL)
    client.issue(target, "c")
    client.turn()
    assert client.frames(FrameType.READ) == []
    client.results(2, 30, "A")
    assert client.frames(FrameType.READ)[0][3] == 3


def test_withdrawn_commands_do_not_keep_a_sequential_read_waiting() -> None:
    client = Driver(config(session_window=1)).ready()
    target = client.opened()
    client.issue(target, "a")
    given_up = client.issue(target, "b")
    client.read(target, Consistency.SEQUENTIAL)
    client.core.pipeline.withdraw(given_up)
    client.turn()
    assert len(client.frames(FrameType.READ)) == 1


def test_bug_c10_a_read_asks_for_at_least_the_latest_revision_seen() -> None:
    client = Driver().ready()
    client.lose()
    client.reconnect(sequence=0)
    client.receive(FrameType.KEPT, 1, 77)
    client.read(client.target(), Consistency.SEQUENTIAL, at_least=50)
    client.read(client.target(), Consistency.SEQUENTIAL, at_least=90)
    client.turn()
    assert sorted(frame[2] for frame in client.frames(FrameType.READ)) == [77, 90]


def test_reads_are_repeated_on_the_next_connection_and_late_answers_ignored() -> None:
    client = Driver().ready()
    query = client.read(client.target(), Consistency.LINEARIZABLE)
    client.turn()
    old_id = client.frames(FrameType.READ)[0][0]
    client.lose()
    client.reconnect(sequence=0)
    client.receive(FrameType.READ_RESULTS, old_id, 11, ["stale"], None)
    assert not query.answered
    new_id = client.frames(FrameType.READ)[-1][0]
    client.receive(FrameType.READ_RESULTS, new_id, 12, ["fresh"], None)
    assert (query.value, len(client.answers)) == ("fresh", 1)


def test_reads_outlive_the_session() -> None:
    client = Driver().ready()
    query = client.read(client.target(), Consistency.LINEARIZABLE)
    client.turn()
    end(client)
    client.session(session_id=60)
    new_id = client.frames(FrameType.READ)[-1][0]
    client.receive(FrameType.READ_RESULTS, new_id, 80, ["fresh"], None)
    assert query.value == "fresh"


def test_a_read_that_outlives_the_session_is_asked_by_name() -> None:
    """Reproduces a read that was answered with ResourceDeleted (simulator, disks that run low): its
    resource was empty, so it was collected with the last session that had it open.
    """
    client = Driver().ready()
    query = client.read(client.opened(), Consistency.LINEARIZABLE)
    client.turn()
    old_id = client.frames(FrameType.READ)[0][0]
    end(client)
    gone = [0, "resource_deleted", "there is no resource 5", None]
    client.receive(FrameType.READ_RESULTS, old_id, 70, [None], [gone])
    assert not query.answered
    client.session(session_id=60)
    new_id, *_, operations = client.frames(FrameType.READ)[-1]
    assert operations == [[["n", "counter", 1, {}], "get", []]]
    client.receive(FrameType.READ_RESULTS, new_id, 80, [0], None)
    assert query.value == 0


def test_no_more_reads_wait_at_the_server_than_it_allows() -> None:
    told = limits_for_clients(LimitsConfig(pending_reads_per_client=2))
    client = Driver().ready(limits=told)  # the second one is for its question whether it serves
    first = client.read(client.target(), Consistency.LINEARIZABLE)
    client.turn()
    client.read(client.target(), Consistency.LINEARIZABLE)
    client.turn()
    assert len(client.frames(FrameType.READ)) == 1
    client.receive(FrameType.READ_RESULTS, 1, 11, ["a"], None)
    assert first.value == "a"
    assert len(client.frames(FrameType.READ)) == 2


def test_an_answer_with_another_number_of_values_ends_the_connection() -> None:
    client = Driver().ready()
    query = client.read(client.target(), Consistency.LINEARIZABLE)
    client.turn()
    client.receive(FrameType.READ_RESULTS, 1, 11, ["a", "b"], None)
    assert len(client.disconnects) == 1
    assert not query.answered


def test_a_sequential_read_is_no_older_than_the_session_or_a_read_before_it() -> None:
    client = Driver().ready()
    for request_id in (1, 2):
        client.read(client.target(), Consistency.SEQUENTIAL)
        client.turn()
        client.receive(FrameType.READ_RESULTS, request_id, 40, [None], None)
    assert [fields[2] for fields in client.frames(FrameType.READ)] == [10, 40]


def test_a_sequential_read_is_no_older_than_the_answer_to_a_command() -> None:
    client = Driver().ready()
    client.read(client.opened(), Consistency.SEQUENTIAL)
    client.turn()
    assert client.frames(FrameType.READ)[0][2] == 20


# what keeps its place under overload


class GivingBack(Command):
    keeps_place = True


def refused_with_others() -> Driver:
    """A client whose `leave` was refused between two others, and which has issued `join` since."""
    client, target = client_with_target()
    before = client.issue(target)
    client.core.issue(GivingBack(target, "leave", ()))
    after = client.do(target)
    client.sent.clear()
    client.receive(FrameType.REFUSED_COMMANDS, 2, "overloaded", "full")
    assert client.answers == [before, after]
    client.do(target, "join")
    return client


def test_refused_commands_that_keep_their_place_are_resent_after_a_pause() -> None:
    client = refused_with_others()
    ends_at = client.now + PAUSE_S
    client.wait(0.9 * PAUSE_S)
    assert not client.frames(COMMANDS)
    assert client.core.deadline() == ends_at
    client.now = ends_at
    client.core.tick(ends_at)
    client.turn()
    assert [(one[1], names(one)) for one in client.frames(COMMANDS)] == [(2, ["leave", "join"])]


def test_closing_ends_the_pause() -> None:
    client = refused_with_others()
    client.core.close(client.now)
    client.turn()
    assert [names(one) for one in client.frames(COMMANDS)] == [["leave", "join"]]


def test_answers_are_acknowledged_by_keep_alives_although_commands_go_out() -> None:
    """Reproduces a stall until the next planned one: the server held those commands back."""
    client = Driver(config(session_result_bytes_max=80_000)).ready()
    target = client.opened()
    client.do(target)
    for sequence in range(2, 8):
        client.issue(target)
        client.results(sequence, 30 + sequence, bytes(4000))
    assert [one[1] for one in client.frames(FrameType.KEEP_ALIVE)] == [4, 7]


def test_events_need_no_keep_alive_where_commands_go_out() -> None:
    client = Driver().ready()
    client.issue(client.opened())
    client.event(31, 0, *range(LimitsConfig().session_events_max // 256 + 1))
    assert client.frames(COMMANDS)[-1][3] == 31
    assert not client.frames(FrameType.KEEP_ALIVE)


def test_a_command_answered_just_after_resuming_is_not_resent() -> None:
    client, target = client_with_target()
    client.do(target, "a")
    client.do(target, "b")
    client.sent.clear()
    client.core.pipeline.resume()
    client.results(2, 30, "A")
    assert [(one[1], names(one)) for one in client.frames(COMMANDS)] == [(3, ["b"])]


def test_small_reads_of_many_parts_do_not_share_a_frame() -> None:
    client, target = client_with_target()
    client.sent.clear()
    for _ in range(2):
        query = Query(target, "get", (), Consistency.LINEARIZABLE, 0)
        query.surplus = client.core.reads.frame_bytes // 2
        client.core.read(query)
    client.turn()
    assert len(client.frames(FrameType.READ)) == 2


def test_a_session_that_was_never_reported_as_connected_expires_once_it_has_answers() -> None:
    """Any answer may be a grant, so the local deadline applies even on a very slow link."""
    client = Driver().ready()
    client.core.session.announced, client.core.state = False, ConnectionState.SUSPENDED
    client.do(client.target())
    client.now += 2.2  # beyond two thirds of the timeout
    client.turn()
    client.core.due_at = client.now + 1  # computed while there was no deadline
    client.results(1, 20, [5, 1, None])
    assert client.core.due_at <= client.core.local_deadline
    client.wait(0.6)
    assert client.core.state is ConnectionState.EXPIRED


@pytest.mark.parametrize(
    ("timeout_ms", "urgent_until"), [(3000, 104.0), (NO_TIMEOUT_MS, -math.inf)]
)
def test_only_a_session_with_a_timeout_has_deadlines(timeout_ms, urgent_until):
    client = Driver()
    client.accept()
    client.session(timeout_ms=timeout_ms)
    assert client.core.urgent_until == urgent_until
    assert (client.core.local_deadline == math.inf) is (timeout_ms == NO_TIMEOUT_MS)


@pytest.mark.parametrize("is_closed", [False, True])
def test_a_carried_command_is_sent_unless_the_client_has_closed(is_closed):
    client = Driver().ready()
    command = client.issue(client.target())
    carried = client.core.pipeline.take_issued_after(0)
    if is_closed:
        client.core.abandon("done", client.now)
    client.core.issue_carried(carried)
    client.turn()
    assert isinstance(command.error, ClosedError) is is_closed
    assert bool(client.frames(COMMANDS)) is not is_closed


def test_a_rolled_back_cluster_is_never_reported_as_connected():
    client = Driver().ready()
    client.lose()
    client.wait_for_attempt()
    client.accept()
    client.receive(FrameType.SESSION, 7, 3000, 9, 0)
    assert client.state_names == ["connected", "suspended", "closed"]


def test_a_holder_adopts_the_keep_alive_budget_of_a_new_server():
    client = Driver()
    client.core.set_holding(True)
    client.ready(limits={"sessions": 1024, "keep_alives_per_s": 2048})
    assert client.core.heartbeats.due_at == client.now + 0.5


def test_an_acknowledgement_without_a_fleet_size_keeps_the_known_one():
    client = Driver().ready(limits={"sessions": 1024})
    client.wait(1.0)
    client.receive(FrameType.KEPT, 1, 20)
    assert client.core.connector.addresses.sessions == 1024


@pytest.mark.parametrize(("leader", "keep_alives"), [(0, 1), (2, 2)])
def test_a_keep_alive_is_repeated_for_a_leader_even_without_its_address(leader, keep_alives):
    client = Driver().ready()
    client.wait(1.0)
    client.receive(FrameType.LEADER, leader, "")
    assert len(client.frames(FrameType.KEEP_ALIVE)) == keep_alives


def test_results_update_the_measured_latency():
    client = Driver().ready()
    client.do(client.target())
    client.now += 0.25
    client.results(1, 20, [5, None, None])
    assert client.core.connector.addresses.latency_s == 0.25


@pytest.mark.parametrize(("latency_s", "base_s"), [(0.25, 0.25), (0.9, 0.3)])
def test_a_probe_raises_the_base_latency_to_at_most_a_tenth_of_the_timeout(latency_s, base_s):
    client = Driver().ready()
    client.core.pipeline.is_probe_due = True
    client.do(client.target())
    client.now += latency_s
    client.receive(FrameType.KEPT, client.frames(FrameType.KEEP_ALIVE)[0][3], 20)
    assert client.core.pipeline._fastest_s == pytest.approx(base_s)


def test_slow_answers_cause_a_probe():
    client = Driver().ready(limits={"session_window": 1})
    target = client.opened()
    for _ in range(3):
        client.do(target)
    for sequence in 2, 3:
        client.now += 0.25
        client.results(sequence, 30 + sequence, None)
    assert client.frames(FrameType.KEEP_ALIVE)


def test_the_flags_of_an_acknowledgement_update_the_fleet_size():
    client = Driver().ready()
    client.wait(1.0)
    client.hear([(FrameType.KEPT, 10, pack([1, 20]))])
    assert client.core.connector.addresses.sessions == 1024
