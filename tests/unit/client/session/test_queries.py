"""Reads of a client on their way: how many, and answers that come in parts. Admin requests."""

from __future__ import annotations

import pytest

from folkmoot.client.session.pipeline import Command, Pipeline, SentOperation
from folkmoot.client.session.queries import AdminRequest, AdminRequests, Query, Reads
from folkmoot.client.session.resources import Targets
from folkmoot.core.config import LimitsConfig
from folkmoot.core.errors import OutcomeUnknown, RemoteProtocolError, ResourceDeleted, UsageError
from folkmoot.core.protocol.client_frames import READ_OVERHEAD_BYTES
from folkmoot.core.types import Consistency
from tests.support.core.client_driver import decode_sent


def reads_of(count: int, limits: LimitsConfig | None = None, *, frame_bytes: int = 1024) -> Reads:
    reads, target = Reads(frame_bytes, limits or LimitsConfig()), Targets().directory
    for number in range(count):
        reads.issue(Query(target, "find", (str(number),), Consistency.LINEARIZABLE), 0)
    return reads


def query(name: str, level: Consistency = Consistency.LINEARIZABLE, size_bytes: int = 100) -> Query:
    """A read that takes so many bytes of a frame."""
    padding = b"x" * (size_bytes - (7 if size_bytes < 256 else 8))
    return Query(Targets().directory, name, (padding,), level)


def asked(reads: Reads, commands_sent: int = 0) -> list[str]:
    """The names of the reads of each frame that leaves now, as a word."""
    frames = decode_sent(b"".join(reads.take_frames(commands_sent, commands_sent, 0)))
    return ["".join(one[1] for one in fields[4]) for _, fields in frames]


def test_one_request_may_be_answered_in_several_frames() -> None:
    """Reproduces answers over 64 MiB in total, which no frame could carry."""
    reads, done = reads_of(5), list[SentOperation]()
    assert len(reads.take_frames(0, 0, 0)) == 1
    reads.answer(1, 10, ["a", "b"], None, done)
    reads.answer(1, 11, [None, "d"], [[0, "bad_command", "no", None]], done)
    assert [(one.value, one.index) for one in done] == [("a", 10), ("b", 10), (None, 11), ("d", 11)]
    assert str(done[2].error) == "no"
    reads.repeat()
    assert len(reads.queued) == 1, "only the last one is asked again on another connection"
    assert reads.flight_bytes == 0


@pytest.mark.parametrize("count", [0, 6])
def test_an_answer_to_nothing_or_to_more_than_was_asked_is_refused(count: int) -> None:
    reads = reads_of(5)
    reads.take_frames(0, 0, 0)
    with pytest.raises(RemoteProtocolError, match=f"{count} answers to 5 reads"):
        reads.answer(1, 10, [None] * count, None, [])


def test_a_client_asks_no_more_at_once_than_half_of_what_a_server_lets_wait() -> None:
    reads = reads_of(1000, LimitsConfig(pending_read_bytes_per_client=8192))
    frames = reads.take_frames(0, 0, 0)
    assert 2048 < sum(READ_OVERHEAD_BYTES + len(frame) for frame in frames) <= 4096
    assert reads.take_frames(0, 0, 0) == []
    asked = reads.in_flight[1].queries
    reads.answer(1, 10, [None] * len(asked), None, [])
    assert len(reads.take_frames(0, 0, 0)) == 1


def test_a_refusal_of_what_was_answered_meanwhile_needs_another_connection() -> None:
    """What is sent again on a new connection may be answered in part before it is refused.

    Server and client then disagree on the next sequence, and whatever came next would be dropped.
    """
    pipeline = Pipeline(1 << 20, 1 << 20, LimitsConfig())
    for _ in range(5):
        pipeline.issue(Command(Targets().directory, "find", ("x",)))
    pipeline.take_frames(7, 0, 0.0)
    pipeline.resend_frames(7, 0)
    pipeline.answer(1, 12, [None] * 3, None, [])
    assert pipeline.refused(1) == ([], True)
    assert pipeline.last_sequence == 5, "the last two are sent again"


@pytest.mark.parametrize(
    ("frame_bytes", "limits", "size_bytes"),
    [
        (200, LimitsConfig(), 100),
        (299, LimitsConfig(), 100),
        (1 << 20, LimitsConfig(frame_operations_max=2), 100),
        (1 << 20, LimitsConfig(pending_read_bytes_per_client=16_000), 2000),
    ],
)
def test_a_frame_of_reads_is_filled_up_to_its_bytes_its_count_or_a_quarter_of_what_may_wait(
    frame_bytes: int, limits: LimitsConfig, size_bytes: int
) -> None:
    reads = Reads(frame_bytes, limits)
    for name in "abcd":
        reads.issue(query(name, size_bytes=size_bytes), 0)
    frames = asked(reads)
    reads.answer(1, 10, [None, None], None, [])
    assert frames + asked(reads) == ["ab", "cd"]
    assert reads.issued == 4


@pytest.mark.parametrize(("lacking_bytes", "count"), [(0, 4), (1, 3)])
def test_reads_fill_the_servers_byte_limit_exactly(lacking_bytes: int, count: int) -> None:
    (frame,) = reads_of(1).take_frames(0, 0, 0)
    room_bytes = 4 * (READ_OVERHEAD_BYTES + len(frame)) - lacking_bytes
    limits = LimitsConfig(pending_read_bytes_per_client=2 * room_bytes, frame_operations_max=1)
    assert len(asked(reads_of(5, limits))) == count


def test_a_read_that_is_withdrawn_is_not_asked_and_takes_no_other_with_it() -> None:
    reads, withdrawn = Reads(1024, LimitsConfig()), query("b")
    reads.issue(query("a"), 0)
    reads.withdraw(withdrawn)
    reads.issue(withdrawn, 0)
    reads.withdraw(withdrawn)
    assert asked(reads) == ["a"]


def test_only_a_value_for_a_linearizable_read_that_is_asked_shows_a_majority() -> None:
    reads = reads_of(2)
    reads.issue(query("s", Consistency.SEQUENTIAL), 0)
    asked(reads)
    assert not reads.answer(1, 10, [None], [[0, "overloaded", "no", None]], [])
    assert reads.answer(1, 10, ["value"], None, [])
    assert not reads.answer(1, 10, ["again"], None, [])
    assert not reads.answer(2, 10, ["sequential"], None, [])


def test_a_frame_with_any_read_behind_a_refused_command_is_asked_again_in_its_place() -> None:
    reads = Reads(1024, LimitsConfig())
    for commands_issued, name in enumerate("abc"):
        reads.issue(query(name, Consistency.SEQUENTIAL), commands_issued)
    assert asked(reads, 1) == ["ab"]
    reads.requeue_after(1)
    assert asked(reads, 2) == ["abc"]


def test_a_linearizable_read_waits_for_no_command_of_its_session() -> None:
    ((_, fields),) = decode_sent(*reads_of(1).take_frames(3, 3, 40))
    assert fields[1:4] == ("linearizable", 0, 0)


def test_the_end_returns_each_read_without_an_answer_once() -> None:
    reads, sent, unsent = Reads(1024, LimitsConfig()), query("a"), query("b")
    reads.issue(sent, 0)
    asked(reads)
    reads.issue(unsent, 0)
    assert [reads.end(), reads.end()] == [[sent, unsent], []]


# admin requests


def test_an_admin_request_that_cannot_be_sent_fails_where_it_is_made() -> None:
    with pytest.raises(UsageError):
        AdminRequest("status", (object(),))


def test_an_admin_request_is_done_with_its_answer_or_with_its_connection() -> None:
    admin, first, second = AdminRequests(), AdminRequest("a", ()), AdminRequest("b", ())
    admin.issue(first)
    admin.issue(second)
    assert (len(admin.take_frames()), admin.take_frames()) == (2, [])
    assert (first.answered, second.answered) == (False, False)
    assert admin.answer(first.request_id, None, "value") is first
    assert admin.lost() == [second]
    assert (first.answered, first.value) == (True, "value")
    assert (second.answered, type(second.error)) == (True, OutcomeUnknown)


def test_an_admin_request_is_withdrawn_unsent_or_its_answer_is_dropped() -> None:
    admin, sent, unsent = AdminRequests(), AdminRequest("a", ()), AdminRequest("b", ())
    admin.issue(sent)
    assert not admin.withdraw(unsent), "it was not issued yet"
    admin.take_frames()
    admin.issue(unsent)
    assert (admin.withdraw(sent), admin.withdraw(unsent)) == (False, True)
    assert (admin.take_frames(), admin.answer(sent.request_id, None, "late")) == ([], None)


@pytest.mark.parametrize(("current_id", "is_deleted"), [(5, True), (9, False)])
def test_a_read_marks_only_the_resource_that_it_named_as_deleted(current_id, is_deleted):
    target = Targets().make("n", "counter", 1, {})
    target.learn(5)
    read = Query(target, "get", (), Consistency.LINEARIZABLE)
    read.encode()
    target.learn(current_id)
    read.fail(ResourceDeleted("gone"))
    assert target.deleted is is_deleted
