"""Reads wait for their moment and leave in order (§6.4)."""

from __future__ import annotations

from collections import deque
from typing import Any

import attrs

from folkmoot.core.config import LimitsConfig
from folkmoot.core.replica.serving.read_queue import PendingRead, ReadQueue


@attrs.define(eq=False)
class Connection:
    """As much of a connection as a read needs."""

    reads_waiting: int = 0
    read_bytes: int = 0
    blocked_reads: deque[PendingRead] = attrs.field(factory=deque)


class Watched(Connection):
    """Counts how often somebody looks whether it still has reads."""

    looks = 0

    def __getattribute__(self, name: str) -> Any:
        Watched.looks += name == "reads_waiting"
        return super().__getattribute__(name)


def read(
    desk: ReadQueue,
    request_id: int,
    at_least: int = 0,
    after_sequence: int = 0,
    connection: Connection | None = None,
) -> PendingRead:
    """A read that has come in."""
    one = PendingRead(connection or Connection(), request_id, at_least, 7, after_sequence, b"", 0)
    desk.take(one, [], LimitsConfig())
    return one


def due(desk: ReadQueue, applied: int) -> list[int]:
    found = desk.due(applied, 100)
    for one in found:
        desk.done(one)
    return [one.request_id for one in found]


def confirm(desk: ReadQueue, index: int) -> None:
    """Begin a round, and end it."""
    token = desk.begin_round()
    assert token is not None
    desk.confirmed(token, index)


def test_reads_of_one_turn_share_a_round_and_wait_for_its_index() -> None:
    desk = ReadQueue()
    desk.unconfirmed += [read(desk, 1), read(desk, 2)]
    token = desk.begin_round()
    assert token is not None
    desk.unconfirmed.append(read(desk, 3))
    desk.confirmed(token, 10)
    assert due(desk, 9) == []
    assert due(desk, 10) == [1, 2]
    assert desk.count == 1, "a read that arrived after the round began needs another"


def test_a_lost_round_is_begun_again() -> None:
    desk = ReadQueue()
    desk.unconfirmed.append(read(desk, 1))
    token = desk.begin_round()
    assert token is not None
    desk.lost(token)
    again = desk.begin_round()
    assert again is not None
    assert again != token
    desk.confirmed(token, 5)
    assert due(desk, 100) == [], "an answer to the lost round confirms nothing (bugs C3)"
    desk.confirmed(again, 5)
    assert due(desk, 5) == [1]


def test_a_sequential_read_waits_for_its_own_session_and_then_for_its_index() -> None:
    desk, client = ReadQueue(), Connection()
    desk.add_sequential(read(desk, 1, 5, 3, client), sequence=2, commit_index=9)
    assert due(desk, 9) == []
    desk.session_advanced(client, 2, 9)
    assert due(desk, 9) == []
    desk.session_advanced(client, 3, 9)
    assert due(desk, 4) == []
    assert due(desk, 5) == [1]
    assert desk.count == 0


def test_a_linearizable_read_names_the_least_index_itself() -> None:
    desk = ReadQueue()
    desk.unconfirmed.append(read(desk, 1, at_least=10))
    confirm(desk, 10)
    assert due(desk, 9) == []
    (one,) = desk.due(10, 100)
    assert not one.refusal


def test_an_index_that_nobody_can_have_seen_is_refused_and_not_waited_for() -> None:
    """Reproduces reads that waited for ever, 114,000 of them from eight clients."""
    desk = ReadQueue()
    desk.unconfirmed.append(read(desk, 1, at_least=11))
    desk.add_sequential(read(desk, 2, at_least=1 << 60), sequence=0, commit_index=8)
    desk.add_sequential(read(desk, 3, at_least=9), sequence=0, commit_index=8)
    assert due(desk, 9) == [], "this server may lag: only a round tells what is committed"
    confirm(desk, 10)
    found = desk.due(10, 100)
    assert [one.request_id for one in found if one.refusal] == [1, 2]
    assert [one.request_id for one in found if not one.refusal] == [3]


def test_a_client_that_left_leaves_nothing_behind() -> None:
    desk, gone = ReadQueue(), Connection()
    for step in range(3):
        desk.unconfirmed.append(read(desk, step, connection=gone))
        if step == 0:
            desk.begin_round()
        elif step == 1:
            confirm(desk, 99)
    desk.add_sequential(read(desk, 8, 0, 5, gone), sequence=4, commit_index=9)
    desk.forget(gone)
    assert (desk.count, desk.size_bytes, gone.reads_waiting) == (0, 0, 0)
    assert (desk.unconfirmed, desk.rounds, [*gone.blocked_reads]) == ([], {}, [])
    assert desk.due(99, 100) == []


def test_closing_a_connection_does_not_scan_the_reads_of_others() -> None:
    """Reproduces 22 ms for each connection that closed, while others had 114,000 reads waiting."""
    desk = ReadQueue()
    staying = [Watched() for _ in range(10)]
    for number in range(5000):
        desk.add_confirmed(read(desk, number, 99, connection=staying[number % 10]))
    leaving = [Watched() for _ in range(1000)]
    for number, one in enumerate(leaving[:500]):
        desk.add_confirmed(read(desk, number, 99, connection=one))
    Watched.looks = 0
    for one in leaving:
        desk.forget(one)
    assert Watched.looks <= 5 * len(leaving)
    assert desk.count == 5000
    for one in staying:
        desk.forget(one)
    assert Watched.looks <= 5 * (len(leaving) + 5000)
    assert desk.due(99, 100) == []


def test_no_read_waits_for_commands_that_were_refused() -> None:
    """Reproduces a sequential read that had no answer until its client used its sequence again."""
    desk, client, other = ReadQueue(), Connection(), Connection()
    desk.add_sequential(read(desk, 1, 0, 9, client), 4, 9)
    desk.add_sequential(read(desk, 2, 0, 9, other), 4, 9)
    desk.add_sequential(read(desk, 3, 6, 9, client), 4, 9)
    desk.refused(client, 5)
    for one in (client, other):
        desk.session_advanced(one, 4, 9)
    assert due(desk, 5) == [1]
    assert due(desk, 6) == [3]
    desk.session_advanced(other, 9, 9)
    assert due(desk, 6) == [2]


def test_a_refusal_looks_only_at_the_reads_that_it_is_about() -> None:
    """Many small frames may be refused while many reads wait."""
    desk, client = ReadQueue(), Connection()
    for number in range(1, 9):
        desk.add_sequential(read(desk, number, 0, number, client), 0, 9)
    desk.refused(client, 6)
    assert [one.after_sequence for one in client.blocked_reads] == [1, 2, 3, 4, 5, 5, 5, 5]
    client.blocked_reads.appendleft(read(desk, 0, 0, 99, client))  # not looked at any more
    desk.refused(client, 6)
    assert client.blocked_reads[0].after_sequence == 99
