"""How long operations take, and what a slow one is put down to."""

from __future__ import annotations

from folkmoot.core.replica.timings import REPORT_INTERVAL_S, SLOT_S, SLOTS, Delay, Timings
from tests.support.core.members import Members


def reporting(slow_s: float = 0.25) -> tuple[Timings, list[str]]:
    timings, lines = Timings(slow_s), list[str]()
    timings.report = lines.append
    return timings, lines


def test_each_moment_of_a_slow_write_counts_once() -> None:
    timings, lines = reporting()
    timings.delayed(Delay.APPLYING, 1, 2)
    timings.delayed(Delay.NO_LEADER, 9, 10.3)
    timings.delayed(Delay.DISK, 10.2, 10.9)
    timings.delayed(Delay.DISK, 10.4, 10.5)
    timings.written(7, 1, 10, 11)
    assert lines == [
        "slow write of session 7 took 1000 ms: 600 ms writing to this server's disk, 300 ms "
        "without a leader, 100 ms waiting for other members or behind other operations"
    ]


def test_many_slow_ones_make_few_lines() -> None:
    timings, lines = reporting()
    for now in 0.2, 1, 2, 3, 1 + REPORT_INTERVAL_S:
        timings.written(7, 1, 0, now)
    assert (len(lines), timings.slow) == (2, 4)
    assert "and 2 more" in lines[1]
    timings, lines = reporting(0)
    timings.written(7, 1, 0, 1000)
    assert not lines


def test_the_last_minutes() -> None:
    timings = Timings()
    timings.written(7, 98, 0, 0.0015)
    timings.written(7, 2, 0, 0.1)
    timings.written(7, 1, -1000, 2 * SLOT_S)
    assert timings.history(2 * SLOT_S) == [(0, 0, 0), (100, 1.6, 102.4)]
    assert timings.history(3 * SLOT_S)[0] == (1, 26214.4, 26214.4)
    assert timings.history(1e9) == [(0, 0, 0)] * SLOTS


def test_each_write_of_a_frame_counts() -> None:
    timings = Timings()
    timings.written(7, 3, 10, 11)
    assert (sum(timings.writes), timings.writes_s) == (3, 3)


def test_the_time_of_an_election_is_put_down_to_it() -> None:
    members, lines = Members(3), list[str]()
    members.start(1, 2, 3)
    replica = members.elect().replica
    replica.timings.report = lines.append
    replica.timings.was_slow("write", 7, replica.local.started_at, replica.local.clock())
    assert Delay.NO_LEADER.value in lines[0].split(",")[0]


def test_a_stall_is_reported_though_no_operation_has_arrived() -> None:
    timings, lines = reporting()
    timings.delayed(Delay.HELD_UP, 0, 0.1)
    timings.delayed(Delay.TURN, 1, 3)
    timings.delayed(Delay.HELD_UP, 3, 4)
    assert lines == ["this server took no input for 2000 ms: 2000 ms in other work of this server"]
