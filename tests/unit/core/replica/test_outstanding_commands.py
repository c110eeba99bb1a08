"""What a server's own clients wait for: routed once, routed again when the way has changed."""

from __future__ import annotations

from folkmoot.core.protocol.batch import Group, Kind
from folkmoot.core.replica.outstanding_commands import (
    IN_FLIGHT_BYTES,
    ROUND_BYTES,
    OutstandingCommands,
)
from tests.support.replica.links import opened


def commands(count: int = 1) -> Group:
    return Group(Kind.COMMANDS, count, b"x" * 10)


def test_a_command_is_routed_to_the_leader_once() -> None:
    outstanding = opened()
    group = commands()
    assert outstanding.take("leader 1", 0.0) == []
    outstanding.add_commands(7, group, 0.0)
    assert outstanding.take("leader 1", 0.1) == [group]
    assert outstanding.take("leader 1", 0.2) == []


def test_without_a_way_everything_is_kept_and_leaves_in_order_when_there_is_one() -> None:
    outstanding = opened()
    first, second = commands(2), commands(3)
    outstanding.add_commands(7, first, 0.0)
    assert outstanding.take(None, 0.0) == []
    outstanding.add_commands(7, second, 0.1)
    assert outstanding.take("leader 1", 0.2) == [first, second]
    assert outstanding.expected(7) == 6
    assert outstanding.in_flight(7) == 5


def test_another_leader_gets_everything_that_is_unanswered() -> None:
    outstanding = opened()
    first, second = commands(2), commands(1)
    outstanding.add_commands(7, first, 0.0)
    outstanding.add_commands(7, second, 0.0)
    outstanding.take("leader 1", 0.0)
    outstanding.answered(7, 2, 0.1)
    assert outstanding.take("leader 2", 0.2) == [second]
    assert outstanding.in_flight(7) == 1


def test_silence_is_answered_by_routing_again() -> None:
    outstanding = opened()
    group = commands()
    outstanding.take("leader 1", 0.0)
    outstanding.add_commands(7, group, 0.0)
    outstanding.take("leader 1", 0.0)
    due = outstanding.retry_at()
    assert due is not None
    assert outstanding.take("leader 1", due - 0.01) == []
    assert outstanding.take("leader 1", max(due, 1.0)) == [group]


def test_silence_is_noticed_in_time_whenever_it_began() -> None:
    """Reproduces commands that were routed again after two seconds instead of one."""
    outstanding = opened()
    outstanding.take("leader 1", 0.0)
    first, second = commands(), commands()
    outstanding.add_commands(7, first, 0.1)
    outstanding.add_commands(7, second, 0.1)
    outstanding.take("leader 1", 0.1)
    outstanding.answered(7, 1, 0.2)
    assert outstanding.take("leader 1", 1.0) == []
    due = outstanding.retry_at()
    assert due == 1.2
    assert outstanding.take("leader 1", 1.2) == [second]


def test_a_gap_in_the_log_is_routed_again_soon() -> None:
    outstanding = opened()
    group = commands()
    outstanding.take("leader 1", 0.0)
    outstanding.add_commands(7, group, 0.0)
    outstanding.take("leader 1", 0.0)
    outstanding.route_again(7, 0.01)
    due = outstanding.retry_at()
    assert due is not None
    assert due < 0.2
    assert outstanding.take("leader 1", due) == [group]


def test_answers_make_room_and_a_session_that_left_takes_its_commands_along() -> None:
    outstanding = opened()
    for _ in range(75):  # the last quarter is for others
        assert not outstanding.must_wait(7, 10)
        outstanding.add_commands(7, commands(), 0.0)
    assert outstanding.must_wait(7, 10)
    outstanding.answered(7, 50, 0.0)
    assert not outstanding.must_wait(7, 10)
    outstanding.detach(7)
    assert outstanding.size_bytes == 0
    outstanding.answered(7, 51, 0.0)
    assert outstanding.retry_at() is None


def test_openings_and_closings_are_routed_again_too() -> None:
    outstanding = opened()
    opening, closing = Group(Kind.OPEN_SESSION, 1, b"o"), Group(Kind.CLOSE_SESSION, 1, b"c")
    outstanding.add_open(b"hash", opening)
    outstanding.add_close(7, closing)
    assert outstanding.take("leader 1", 0.0) == [opening, closing]
    assert outstanding.take("leader 2", 0.1) == [opening, closing]
    outstanding.opens.pop(b"hash")
    outstanding.detach(7)
    assert outstanding.take("leader 3", 0.2) == []


def test_only_the_newest_keep_alive_of_a_turn_is_kept() -> None:
    outstanding = opened()
    outstanding.keep_alives[7] = [7, 0, 0, 1]
    outstanding.keep_alives[7] = [7, 5, 2, 2]
    assert outstanding.take_keep_alives() == [[7, 5, 2, 2]]
    assert outstanding.take_keep_alives() == []


def test_without_a_way_there_is_nothing_to_be_reminded_of() -> None:
    """Reproduces a server that turned without end while it knew no leader and a client waited."""
    outstanding = opened()
    outstanding.add_open(b"hash", Group(Kind.OPEN_SESSION, 1, b"o"))
    assert outstanding.take(None, 5.0) == []
    assert outstanding.retry_at() is None
    assert len(outstanding.take("leader 1", 6.0)) == 1
    assert outstanding.retry_at() == 7.0


# sessions in turns

BIG = 100_000


def crowded(sessions: int, frames: int) -> OutstandingCommands:
    """Each session has so many large frames to route."""
    outstanding = OutstandingCommands(bytes_max=64 << 20, session_bytes_max=64 << 20, retry_s=1.0)
    for session_id in range(1, sessions + 1):
        outstanding.attach(session_id, 1)
        for _ in range(frames):
            outstanding.add_commands(session_id, Group(Kind.COMMANDS, 1, b"x" * BIG), 0.0)
    return outstanding


def take_all(outstanding: OutstandingCommands) -> list[Group]:
    taken = outstanding.take("leader 1", 0.0)
    while outstanding.is_behind:
        taken += outstanding.take("leader 1", 0.0)
    return taken


def test_no_more_is_on_its_way_than_a_newcomer_can_stand_behind() -> None:
    """What is in the log is first come, first served: 64 MiB went there at once."""
    outstanding = crowded(10, 30)
    taken = take_all(outstanding)
    assert (
        IN_FLIGHT_BYTES <= BIG * len(taken) == outstanding.in_flight_bytes < IN_FLIGHT_BYTES + BIG
    )
    outstanding.attach(99, 1)
    small = commands()
    outstanding.add_commands(99, small, 0.0)
    assert not outstanding.is_behind, "the loop does not turn before there is an answer"
    outstanding.answered(1, 1, 0.1)
    assert outstanding.is_behind
    assert outstanding.take("leader 1", 0.1)[0] is small


def test_sessions_that_wait_send_as_much_as_one_another_each_in_its_own_order() -> None:
    outstanding = crowded(4, 20)
    outstanding.attach(99, 1)
    small = [commands() for _ in range(ROUND_BYTES // 10 + 1)]
    for group in small:
        outstanding.add_commands(99, group, 0.0)
    taken = take_all(outstanding)
    assert taken[: len(small) - 1] == small[:-1]
    counts = [one.routed for session_id, one in outstanding.sessions.items() if session_id != 99]
    assert max(counts) - min(counts) <= 1
    for session in outstanding.sessions.values():
        ours = [id(group) for group in session.groups]
        assert [id(group) for group in taken if id(group) in ours] == ours[: session.routed]


def test_a_session_is_closed_behind_its_last_command() -> None:
    outstanding = crowded(1, 60)
    closing = Group(Kind.CLOSE_SESSION, 1, b"c")
    outstanding.add_close(1, closing)
    taken = take_all(outstanding)
    assert closing not in taken
    outstanding.answered(1, 30, 0.1)
    taken += take_all(outstanding)
    assert len(taken) == 61
    assert taken[-1] is closing


def test_commands_that_were_applied_while_queued_are_not_routed() -> None:
    """Another server had brought it into the log."""
    outstanding = crowded(1, 60)
    closing = Group(Kind.CLOSE_SESSION, 1, b"c")
    outstanding.add_close(1, closing)
    take_all(outstanding)
    outstanding.answered(1, 60, 0.1)
    assert outstanding.in_flight_bytes == outstanding.size_bytes == 0
    assert outstanding.take("leader 1", 0.1) == [closing]
    assert not outstanding.is_behind
