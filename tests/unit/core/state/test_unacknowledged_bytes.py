"""What all sessions together keep for their clients is bounded, at the cost of who keeps most."""

from __future__ import annotations

import pytest

from folkmoot.core.config import LimitsConfig
from folkmoot.core.state import work_budget
from folkmoot.core.state.apply_results import Untaken
from tests.support.core.scratch import Client, Log, session_of

KIB = b"x" * 1024
LIMITS = LimitsConfig(kept_bytes_max=1 << 15)


def are_added_up(log: Log) -> bool:
    """Whether the total is the sum, also in a state that was restored."""
    for _ in range(2):
        sessions = log.mux.sessions
        assert sessions.kept.size_bytes == sum(one.kept_bytes for one in sessions)
        assert sessions.kept.sessions == len(sessions)
        log.restart()
    return True


def greedy_and_modest() -> tuple[Log, Client, Client, int]:
    """One client has had 32 KiB of answers, and has acknowledged none."""
    log = Log(LIMITS)
    greedy, modest = log.client(), log.client()
    resource = greedy.open("scratch")
    for _ in range(8):
        assert greedy.do(resource, "echo", KIB, 4) == KIB * 4
    return log, greedy, modest, resource


def test_answers_are_refused_to_who_keeps_more_than_its_share() -> None:
    """Each session may keep 64 MiB, so 1,000 clients that acknowledge nothing took 64 GiB."""
    log, greedy, modest, resource = greedy_and_modest()
    assert log.mux.sessions.kept.size_bytes > LIMITS.kept_bytes_max
    assert greedy.do(resource, "echo", KIB)[0] == "overloaded"
    greedy.sequence -= 1
    assert modest.do(resource, "echo", KIB) == KIB
    greedy.low_water = greedy.sequence
    assert greedy.do(resource, "echo", KIB) == KIB
    assert are_added_up(log)


def test_events_are_cut_for_who_keeps_more_than_its_share() -> None:
    log, greedy, modest, resource = greedy_and_modest()
    modest.do(resource, "tell", [greedy.id, modest.id], "x", KIB, False)
    assert modest.kinds() == ["x"]
    modest.do(resource, "tell", [greedy.id] * 17, "x", KIB, False)
    assert greedy.kinds() == ["resync"]
    assert modest.kinds() == ["x"]
    assert are_added_up(log)


def test_a_closed_sessions_unacknowledged_bytes_are_freed() -> None:
    log, greedy, modest, resource = greedy_and_modest()
    modest.do(resource, "tell", [greedy.id, modest.id], "x", KIB, False)
    modest.event_index = log.mux.index
    modest.keep_alive()
    greedy.close()
    assert log.mux.sessions.kept.size_bytes == session_of(modest).kept_bytes < 400
    assert are_added_up(log)


def test_a_batch_tells_so_much_and_the_commands_behind_come_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Reproduces 1,000 empty messages to 2,000 sessions, which stopped all servers for 30 s."""
    monkeypatch.setattr(work_budget, "BATCH_WORK_MAX", 20)
    log = Log(LimitsConfig())
    writer, *readers = (log.client() for _ in range(9))
    resource = writer.open("scratch")
    tell = [resource, "tell", [[one.id for one in readers], "x", None, False]]
    first = writer.sequence + 1
    taken, late = log.batch(writer.group(*[tell] * 10)).results
    assert (taken.first_sequence, len(taken.values), taken.untaken) == (first, 3, None)
    assert (late.first_sequence, len(late.values), late.untaken) == (first + 3, 7, Untaken.LATE)
    (taken, late) = log.batch(writer.group(*[tell] * 7, first=first + 3)).results
    assert (taken.first_sequence, len(taken.values)) == (first + 3, 3)
    assert len(readers[0].events()) == 6


def test_the_session_with_the_most_unread_events_loses_them_first() -> None:
    """Reproduces abandoned sessions that kept all there was: who had read everything expired."""
    log = Log(LIMITS)
    hoarders = [log.client(str(number), 3_600_000) for number in range(4)]
    modest, writer = log.client("modest", 3_600_000), log.client("writer", 3_600_000)
    resource = writer.open("scratch")
    for one in hoarders[:3]:
        one.do(resource, "watch")
        writer.do(resource, "tell", [one.id] * 7, "x", KIB, False)
    assert hoarders[3].do(resource, "echo", KIB, 4) == KIB * 4
    log.tick(1000)
    assert [one.kinds()[-1:] for one in hoarders] == [["resync"], ["x"], ["x"], []]
    log.tick(31_000)
    assert log.mux.sessions.get(hoarders[3].id) is not None, "it may hold a lock, and be silent"
    writer.do(resource, "tell", [modest.id] * 5, "grant", KIB, True)
    assert modest.kinds() == ["grant"] * 5
    assert are_added_up(log)


def test_an_event_for_many_sessions_is_shared_again_after_a_restart() -> None:
    """Reproduces one message of 512 KB that took a gigabyte, as each session had its own copy."""
    log = Log(LimitsConfig())
    readers = [log.client() for _ in range(9)]
    readers[0].do(readers[0].open("scratch"), "tell", [one.id for one in readers], "x", KIB, False)
    log.restart()
    told = [session_of(one).events.after(0)[0][2][0] for one in readers]
    assert len({id(event) for event in told}) == 1


def test_a_message_to_very_many_cuts_no_more_of_them_than_it_must() -> None:
    """Reproduces one message to 50,000 subscribers that stopped all servers for 34 s: together they
    had a little too much to read, so each of them was cut.
    """
    log = Log(LIMITS)
    readers = [log.client(str(number)) for number in range(20)]
    resource = readers[0].open("scratch")
    tell = [resource, "tell", [[one.id for one in readers], "x", b"x" * 100, False]]
    while log.mux.sessions.kept.size_bytes <= LIMITS.kept_bytes_max - 20 * 390:
        log.batch(readers[0].group(tell))
        readers[0].low_water = readers[0].sequence
    assert not any("resync" in one.kinds() for one in readers)
    log.batch(readers[0].group(tell))
    log.batch(readers[0].group(tell))
    cut = [one for one in readers if "resync" in one.kinds()]
    assert 0 < len(cut) < 10
    assert log.mux.sessions.kept.size_bytes <= LIMITS.kept_bytes_max
    assert are_added_up(log)


def test_no_session_ends_because_others_have_many_unread_events() -> None:
    """Reproduces a lock that passed on, as its holder was told more than its share of grants."""
    log, _, _, resource = greedy_and_modest()
    others = [log.client(str(number)) for number in range(30)]
    holder = others[0]
    holder.do(resource, "hold")
    for _ in range(5):
        others[1].do(resource, "tell", [holder.id], "grant", b"x" * 1000, True)
        others[1].low_water = others[1].sequence
        log.tick(1000)
    assert session_of(holder).events.size_bytes > log.mux.sessions.kept.share
    assert holder.kinds() == ["grant"] * 5


def test_the_session_with_the_most_unread_grants_ends_but_keeps_its_lock() -> None:
    """But what it holds passes on only after its timeout."""
    log = Log(LIMITS)
    hoarders = [log.client(str(number), 60_000) for number in range(3)]
    writer = log.client("writer", 60_000)
    resource = writer.open("scratch")
    hoarders[0].do(resource, "hold")
    for count, one in zip((14, 7, 6), hoarders, strict=True):
        writer.do(resource, "tell", [one.id] * count, "grant", KIB, True)
    ended = log.tick(1000).ended
    assert [(one.session_id, one.reason) for one in ended] == [(hoarders[0].id, "expired")]
    assert log.query(resource, "state")[2] == [[hoarders[0].id, 6]]
    assert are_added_up(log)
