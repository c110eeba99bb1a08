"""Commands on their way: what goes into which frame, answers that are wrong, and refusals."""

from __future__ import annotations

import gc
from typing import Any

import pytest

from folkmoot.client.session.congestion import COMMAND_BYTES, GROWTH, PROBE_INTERVAL_S, WINDOW_BYTES
from folkmoot.client.session.pipeline import Command, Pipeline, SentOperation
from folkmoot.client.session.resources import Targets
from folkmoot.core.config import LimitsConfig
from folkmoot.core.errors import ConditionFailed, RemoteProtocolError, ResourceDeleted
from folkmoot.core.protocol.client_frames import PART_BYTES
from folkmoot.core.protocol.lease_scope import LeaseScope
from tests.support.core.client_driver import decode_sent
from tests.support.core.session_parts import MUCH, SIZE, Withdraw, commands, pipeline_of, unopened


def issue(pipeline: Pipeline, words: str) -> None:
    """The letters of a word are commands that are together."""
    for word in words.split():
        if len(word) == 1:
            pipeline.issue(*commands(word))
        else:
            pipeline.issue_together(commands(word))


def spelled(frames: list[bytes]) -> list[str]:
    """The commands of each frame, as a word."""
    return ["".join(one[1] for one in fields[4]) for _, fields in decode_sent(b"".join(frames))]


def send(pipeline: Pipeline, words: str = "", now: float = 0.0) -> list[str]:
    issue(pipeline, words)
    return spelled(pipeline.take_frames(7, 0, now))


def answer(pipeline: Pipeline, count: int = 1) -> None:
    pipeline.answer(pipeline.low_water + 1, 50, [None] * count, None, [])


def answered_by_name(value: object, errors: Any = None) -> Command:
    pipeline, (command,) = pipeline_of(), commands("a", unopened())
    pipeline.issue(command)
    send(pipeline)
    pipeline.answer(1, 50, [value], errors, [])
    return command


# frames


@pytest.mark.parametrize(
    ("settings", "words", "frames"),
    [
        ({"frame_bytes": 2 * SIZE}, "a b c d e", ["ab", "cd", "e"]),
        ({"frame_bytes": 2 * SIZE - 1}, "a b c", ["a", "b", "c"]),
        ({"frame_operations_max": 2}, "a b c", ["ab", "c"]),
        ({"frame_bytes": 3 * SIZE}, "a bc d", ["abc", "d"]),
        ({"frame_bytes": 3 * SIZE}, "a b cd", ["ab", "cd"]),
        ({"frame_bytes": SIZE}, "abc d", ["abc", "d"]),
        ({"frame_bytes": SIZE, "frame_operations_max": 3}, "abc", ["abc"]),
    ],
)
def test_frames_are_filled_and_part_nothing_that_is_together_also_when_sent_again(
    settings: dict[str, int], words: str, frames: list[str]
) -> None:
    pipeline = pipeline_of(**settings)
    assert send(pipeline, words) == frames
    pipeline.resume()
    assert spelled(pipeline.resend_frames(7, 0)) == frames


def test_a_command_of_many_parts_counts_by_them_and_any_other_by_its_bytes() -> None:
    many = Command(unopened(), "a", ([[]] * 9,))
    few = Command(unopened(), "a", ([b"x" * 100],))
    assert (many.size_bytes, few.size_bytes) == (10 * PART_BYTES, len(few.body))


def test_a_frame_is_full_with_the_parts_of_its_commands_however_few_bytes_they_have() -> None:
    pipeline = pipeline_of(frame_bytes=15 * PART_BYTES)
    for name in "ab":
        pipeline.issue(Command(unopened(), name, ([[]] * 9,)))
    assert send(pipeline) == ["a", "b"]


def test_the_window_of_bytes_is_used_to_the_last_and_what_is_answered_makes_room() -> None:
    pipeline = pipeline_of(2 * SIZE)
    assert send(pipeline, "a b c d") == ["ab"]
    answer(pipeline)
    assert send(pipeline) == ["c"]


@pytest.mark.parametrize(("room_bytes", "frames"), [(3 * SIZE, ["bcd"]), (2 * SIZE, [])])
@pytest.mark.parametrize("narrow", ["window", "pace"])
def test_a_transaction_waits_until_it_fits_or_nothing_is_in_flight(
    narrow: str, room_bytes: int, frames: list[str]
) -> None:
    pipeline = pipeline_of(SIZE + room_bytes if narrow == "window" else MUCH)
    if narrow == "pace":
        pipeline.pace_bytes = SIZE + room_bytes + 4 * COMMAND_BYTES
    send(pipeline, "a")
    assert send(pipeline, "bcd") == frames
    answer(pipeline)
    assert frames + send(pipeline) == ["bcd"]


def test_each_command_that_is_taken_along_learns_the_id_of_its_resource() -> None:
    pipeline, target = pipeline_of(frame_bytes=SIZE), unopened()
    pipeline.issue_together([*commands("a"), *commands("b", target)])
    send(pipeline)
    pipeline.answer(1, 50, [None, [6, None, None]], None, [])
    assert (target.known, target.id) == (True, 6)


def test_each_group_that_waits_is_listed_once() -> None:
    pipeline, groups = pipeline_of(), [commands("ab"), commands("cde")]
    pipeline.issue_together(groups[0])
    assert pipeline.queued_transactions() == groups[:1]
    issue(pipeline, "x")
    pipeline.issue_together(groups[1])
    assert (pipeline.queued_transactions(), pipeline.issued) == (groups, 6)


def test_a_command_that_was_never_issued_withdraws_no_other() -> None:
    pipeline = pipeline_of()
    issue(pipeline, "a")
    assert not pipeline.withdraw(*commands("b"))
    assert send(pipeline) == ["a"]


def test_resent_commands_respect_the_window_and_precede_new_ones() -> None:
    pipeline = pipeline_of()
    send(pipeline, "a b c")
    pipeline.apply_limits(LimitsConfig(session_window=2), MUCH)
    pipeline.resume()
    assert spelled(pipeline.resend_frames(7, 0)) == ["ab"]
    answer(pipeline, 2)
    assert send(pipeline, "d") == []
    assert spelled(pipeline.resend_frames(7, 0)) + send(pipeline) == ["c", "d"]


# answers


def test_each_answer_has_the_index_of_its_own_entry() -> None:
    pipeline, done = pipeline_of(), list[SentOperation]()
    send(pipeline, "a b c")
    pipeline.answer(1, 50, [1, None, 3], [[1, "condition_failed", "no", None]], done)
    assert [(one.answered, one.index) for one in done] == [(True, 48), (True, 49), (True, 50)]
    assert type(done[1].error) is ConditionFailed


def test_commands_that_were_together_are_freed_without_the_garbage_collector() -> None:
    pipeline, group = pipeline_of(), commands("ab")
    pipeline.issue_together(group)
    send(pipeline)
    answer(pipeline, 2)
    assert not any(one is group for one in gc.get_referents(*group))


@pytest.mark.parametrize("value", [7, [5, None], ["5", None, None], [-1, None, None]])
def test_an_answer_by_name_without_an_id_is_refused(value: object) -> None:
    with pytest.raises(RemoteProtocolError, match="id"):
        answered_by_name(value)


@pytest.mark.parametrize("resource_id", [1, 5])
def test_each_session_learns_the_id_anew_and_other_answers_leave_it_alone(resource_id: int) -> None:
    pipeline, target = pipeline_of(), unopened()
    for _ in range(2):
        for value in ([resource_id, None, None], "by id"):
            pipeline.issue(*commands("a", target))
            send(pipeline)
            pipeline.answer(pipeline.low_water + 1, 50, [value], None, [])
            assert (target.known, target.id) == (True, resource_id)
        target.forget()


def test_an_answer_by_name_with_id_zero_teaches_nothing() -> None:
    command = answered_by_name([0, "value", None])
    assert (command.value, command.target.known) == ("value", False)


@pytest.mark.parametrize(
    "error",
    [
        7,
        [0, "bad_command", "no"],
        [0, 1, "no", None],
        [-1, "bad_command", "no", None],
        [1, "bad_command", "no", None],
        [0, "outcome_unknown", "this is no answer", None],
    ],
)
def test_an_error_that_answers_no_command_is_refused(error: object) -> None:
    with pytest.raises(RemoteProtocolError):
        answered_by_name([5, None, None], [error])


def test_an_error_by_name_says_that_nothing_was_made_unless_another_command_made_it() -> None:
    command = answered_by_name(None, [[0, "bad_command", "no", None]])
    assert command.target.is_refused
    command.target.learn(5)
    command.fail(ConditionFailed("no"))
    assert not command.target.is_refused


def test_only_an_error_that_says_so_deletes_a_target_and_never_the_directory() -> None:
    (plain,), (asking,) = commands("a"), commands("b", Targets().directory)
    plain.fail(ConditionFailed("no"))
    asking.fail(ResourceDeleted("what was asked about"))
    assert (plain.target.deleted, asking.target.deleted) == (False, False)


# the pace


def test_each_command_counts_in_the_pace_beside_its_bytes() -> None:
    pipeline = pipeline_of()
    pipeline.pace_bytes = 50 * (SIZE + COMMAND_BYTES)
    assert send(pipeline, "a " * 300) == ["a" * 50]
    answer(pipeline, 50)
    pipeline.answered(0.001)
    assert send(pipeline) == ["a" * 50 * GROWTH]


def test_the_pace_follows_the_fastest_answer_of_the_connection() -> None:
    pipeline = pipeline_of()
    pipeline.bound(2.0)
    for sent_at, answered_at in ((100.0, 100.25), (101.0, 102.5)):
        send(pipeline, "a", sent_at)
        answer(pipeline)
        assert pipeline.answered(answered_at) == sent_at
    assert pipeline.pace_bytes == WINDOW_BYTES / 2, "twice as slow as three times the fastest"


@pytest.mark.parametrize("how", ["all is sent", "all is withdrawn", "connection", "session"])
def test_overload_ends_with_the_queue_the_connection_or_the_session(how: str) -> None:
    pipeline = pipeline_of()
    for now in (100.0, 101.0, 102.0):
        assert not pipeline.is_overloaded
        issue(pipeline, "a")
        pipeline.answered(now)
    assert pipeline.is_overloaded
    if how == "all is sent":
        send(pipeline)
    elif how == "all is withdrawn":
        for command in list(pipeline.outbox.values()):
            pipeline.withdraw(command)
        pipeline.answered(102.0)
    elif how == "connection":
        pipeline.left()
    else:
        pipeline.end()
    assert not pipeline.is_overloaded


# refusals and the end


def test_a_frame_ends_before_the_next_one_or_with_the_last_command() -> None:
    pipeline = pipeline_of(frame_operations_max=2)
    send(pipeline, "a b c d e")
    assert [pipeline.frame_end(first) for first in (1, 3, 5)] == [2, 4, 5]


def test_refused_commands_leave_the_window_and_their_frame_is_no_sign_of_life() -> None:
    pipeline = pipeline_of(3 * SIZE)
    send(pipeline, "a", 100.0)
    send(pipeline, "b c", 101.0)
    freed, again = pipeline.refused(2)
    assert (len(freed), again, pipeline.sent_sequence) == (2, False, 1)
    answer(pipeline)
    assert pipeline.answered(102.0) == 100.0
    assert send(pipeline, "d e f") == ["def"]


def test_a_refused_frame_does_not_cut_the_one_that_takes_its_sequences() -> None:
    pipeline = pipeline_of()
    send(pipeline, "a")
    send(pipeline, "b")
    send(pipeline, "c")
    pipeline.refused(2)
    send(pipeline, "d e")
    assert pipeline.frame_end(2) == 3


def test_a_refusal_of_what_was_taken_back_already_changes_nothing() -> None:
    pipeline = pipeline_of()
    send(pipeline, "a")
    assert [pipeline.refused(first) for first in (2, 3)] == [([], False), ([], False)]


def test_a_refusal_of_the_command_that_was_answered_last_frees_no_sequence() -> None:
    pipeline = pipeline_of()
    send(pipeline, "a b")
    answer(pipeline)
    assert pipeline.refused(1) == ([], True)


def test_a_refusal_does_not_pass_over_what_is_still_to_be_sent_again() -> None:
    pipeline = pipeline_of()
    send(pipeline, "a b")
    pipeline.resume()
    assert pipeline.refused(1) == ([], True)
    assert spelled(pipeline.resend_frames(7, 0)) == ["ab"]


def test_refused_commands_are_resent_before_queued_ones() -> None:
    pipeline = pipeline_of()
    send(pipeline, "a b")
    issue(pipeline, "c")
    pipeline.take_back(pipeline.refused(1)[0])
    assert send(pipeline) == ["abc"]


def test_the_next_session_inherits_nothing() -> None:
    pipeline = pipeline_of(2 * SIZE)
    send(pipeline, "a b c", 100.0)
    pipeline.resume()
    assert [len(some) for some in pipeline.end()] == [2, 1]
    assert send(pipeline, "d e") == ["de"], "the whole window is free"
    freed, again = pipeline.refused(1)
    assert (len(freed), again) == (2, False), "these were not sent on an earlier connection"
    assert pipeline.end() == ([], [])


def test_an_answer_in_the_next_session_is_no_answer_to_a_frame_of_the_last() -> None:
    pipeline = pipeline_of()
    send(pipeline, "a", 100.0)
    send(pipeline, "b", 101.0)
    pipeline.end()
    send(pipeline, "c", 200.0)
    answer(pipeline)
    assert pipeline.answered(201.0) == 200.0


@pytest.mark.parametrize(("ids", "is_deleted"), [([5], True), ([5, 9], False)])
def test_a_refusal_ends_no_target_that_has_made_its_resource_anew(
    ids: list[int], is_deleted: bool
) -> None:
    """The refused command may have named the one before."""
    target = unopened()
    for resource_id in ids:
        target.learn(resource_id)
    (command,) = commands("a", target)
    command.resource_id = ids[0]
    command.fail(ResourceDeleted("gone"))
    assert target.deleted is is_deleted


@pytest.mark.parametrize("is_adopted", [False, True])
@pytest.mark.parametrize("lease", [None, LeaseScope(None, None, 3, bytes(16), 1)])
def test_an_undo_goes_by_name_only_after_an_unanswered_request_by_name(is_adopted, lease):
    pipeline, target = pipeline_of(), unopened()
    if is_adopted:
        pipeline.adopt(commands("a", target), 7, 0.0)
    else:
        pipeline.issue(*commands("a", target))
        send(pipeline)
    target.learn(5)
    undos = [Withdraw(one, "w", (), lease) for one in (target, Targets().directory)]
    for undo in undos:
        pipeline.issue(undo)
    assert send(pipeline) == ["ww"]
    assert [one.by_name for one in undos] == [True, False]


def test_newer_commands_are_taken_out_except_undos():
    pipeline, (older, newer) = pipeline_of(), commands("ab")
    for command in older, Withdraw(older.target, "w", ()), newer:
        pipeline.issue(command)
    assert pipeline.take_issued_after(older.number) == [newer]
    assert send(pipeline) == ["aw"]
    assert (older.resource_id, newer.resource_id) == (5, 0)


def test_a_replicated_error_is_reworded_and_names_its_resource():
    command = answered_by_name(None, [[0, ConditionFailed.code, "'' has version 2, not 1", 2]])
    assert str(command.error).startswith("counter 'n': the value has version 2, not 1")


def test_probes_follow_slow_answers_at_intervals_and_end_with_the_connection():
    pipeline, due = pipeline_of(session_window=1), []
    pipeline.bound(0.0)
    send(pipeline, "a b c d e f", 100.0)
    for now in 100.01, 100.02, 101.0, 101.0 + PROBE_INTERVAL_S / 2, 101.0 + PROBE_INTERVAL_S:
        pipeline.is_probe_due = False
        answer(pipeline)
        pipeline.answered(now)
        due.append(pipeline.is_probe_due)
        send(pipeline, now=now)
    assert due == [False, False, True, False, True]
    pipeline.bound(0.0)
    assert not pipeline.is_probe_due


@pytest.mark.parametrize(("has_marker", "frames"), [(True, ["ma"]), (False, ["a"])])
def test_a_write_is_sent_behind_the_marker_of_its_idempotency_key(has_marker, frames):
    pipeline = pipeline_of()
    pipeline.marker_for = lambda _: commands("m")[0] if has_marker else None
    assert send(pipeline, "a") == frames
