"""The journal is bounded, and takes nobody's word for what he cannot know."""

from __future__ import annotations

import pytest

from folkmoot.core.errors import RemoteProtocolError
from folkmoot.core.protocol.batch import Group, Kind
from folkmoot.core.protocol.codec import pack
from folkmoot.core.state import journal
from folkmoot.core.state.journal import EndedSession, Journal, LossReport, decode_loss_report
from tests.support.cli.directories import small_cluster


def note(of: Journal, name: str, index: int) -> None:
    of.note(name, (1000 * index, index, "granted", 7, "worker", index, 0, "", ""))


def test_the_journal_keeps_recent_events_and_evicts_the_idlest_resources(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(journal, "HAPPENINGS_MAX", 1000)
    kept = Journal()
    for index in range(1, 5001):
        note(kept, "busy", index)
    told = kept.explain("busy")["happenings"]
    assert [one[1] for one in told] == [*range(4901, 5001)]
    for index in range(5001, 6001):
        note(kept, f"lock-{index}", index)
    assert not kept.explain("busy")["happenings"]
    assert not kept.explain("lock-5000")["happenings"]
    assert kept.explain("lock-6000")["happenings"]
    assert kept.explain("busy")["since"] == 5_000_000, "it does not say that it knows all"


def test_routine_events_do_not_evict_a_loss() -> None:
    kept = Journal()
    for index, what in enumerate(["taken", *["left"] * 1000], 1):
        kept.note("a", (1000 * index, index, what, 7, "w", index, 0, "", ""))
    assert kept.explain("a")["happenings"][0][2] == "taken"


@pytest.mark.slow
def test_losses_are_kept_longer_than_routine_events_but_are_bounded() -> None:
    """Reproduces a lock that was broken, and a second later nobody knew why."""
    kept = Journal()
    for index in range(1, 3001):
        note(kept, "busy", index)
        if index in (10, 900):
            kept.note("busy", (1000 * index, index, "taken", 7, "w", index, 0, "evicted", ""))
    told = kept.explain("busy")["happenings"]
    assert [one[1] for one in told if one[2] == "taken"] == [10, 900]
    for index in range(3001, 6001):
        kept.note("busy", (1000 * index, index, "lost", 7, "w", index, 0, "", ""))
        assert len(kept.explain("busy")["happenings"]) <= 2 * journal.NAME_MAX
    assert kept._count == len(kept._by_name["busy"])


def test_times_are_those_of_the_day_also_behind_a_time_without_a_leader() -> None:
    kept = Journal()
    kept.begin(5_000, 1_000_000)
    kept.leads(8_000, 8, 1, 2_000_000)
    for index in (6, 9):
        note(kept, "a", index)
    told = kept.explain("a")
    assert told["since"] == 1_005_000
    assert [one[0] for one in told["happenings"]] == [1_006_000, 2_009_000]
    assert told["leaders"] == [(2_008_000, 8, 1)]
    for number in range(2 * journal.LEADERS_MAX):
        kept.leads(10_000 + number, 10 + number, 1, 3_000_000 + number)
    assert kept.unix(10_000) == 3_010_000 + journal.LEADERS_MAX - 1, "the oldest that is known"


def test_ended_sessions_and_reports_are_bounded() -> None:
    kept = Journal()
    for number in range(1, 2 * journal.ENDED_MAX):
        kept.session_ended(EndedSession(number, b"", "w", "", 5000, 0, 5000, "expired"))
    assert journal.ENDED_MAX * 0.9 <= len(kept.ended) <= journal.ENDED_MAX
    for _ in range(100):
        kept.report(LossReport(number, 1, "silent", 0, ""))
        kept.report(LossReport(1, 1, "silent", 0, ""))  # which is forgotten
    assert len(kept.ended[number].reports) == journal.REPORTS_MAX


def test_a_report_has_its_form() -> None:
    report = LossReport(3, 0, "unserved", 4500, "no route")
    assert decode_loss_report(report.as_group().payload) == report
    wrong: object
    for wrong in (
        [3, 0, "unserved", 4500],
        [3, 0, "silent", 4500, "what only a server knows"],
        [3, 1, "unserved", 4500, "what only a client knows"],
        [3, 1, "silent", -1, ""],
        [True, 1, "silent", 0, ""],
        {},
    ):
        with pytest.raises(RemoteProtocolError):
            decode_loss_report(pack(wrong))


def test_explain_can_omit_client_addresses() -> None:
    kept = Journal()
    note(kept, "a", 1)
    kept.session_ended(EndedSession(7, b"", "worker", "10.0.0.7", 5000, 1000, 6000, "expired"))
    origins = [kept.explain("a", with_origins=one)["sessions"][0][2] for one in (True, False)]
    assert origins == ["10.0.0.7", ""]


def test_the_last_entry_before_an_outage_is_dated_before_it() -> None:
    """It has the log time of the next leader's first one."""
    kept = Journal()
    kept.begin(5_000, 1_000_000)
    note(kept, "a", 8)
    kept.leads(8_000, 9, 1, 2_000_000)
    kept.note("a", (8_000, 10, "lost", 7, "worker", 8, 0, "", ""))
    for index, ended_at in [(8, 1_008_000), (10, 2_008_000)]:
        kept.session_ended(EndedSession(7, b"", "worker", "", 5000, 8_000, 8_000, "closed", index))
        assert kept.explain("a")["sessions"][0][4:6] == [1_008_000, ended_at]
    assert [one[0] for one in kept.explain("a")["happenings"]] == [1_008_000, 2_008_000]


def test_the_journal_records_the_index_at_which_a_session_ends() -> None:
    world = small_cluster()
    state = world.leader.replica.multiplexer
    before = state.index
    for session in list(state.sessions):
        world.propose(Group(Kind.CLOSE_SESSION, 1, pack([session.id])))
    world.until(lambda: state.journal.ended)
    assert all(before < one.index <= state.index for one in state.journal.ended.values())


def closed(of: Journal, session: int, *names: str) -> None:
    of.session_ended(EndedSession(session, b"", "worker", "", 5000, 10, 20, journal.CLOSED, 30))
    for name in names:
        of.left(name, session, 20, 31)


def test_a_close_is_a_loss_only_by_the_word_of_its_client() -> None:
    kept = Journal()
    closed(kept, 7, "early")
    kept.report(LossReport(7, 1, "silent", 0, ""))
    assert not kept.explain("early")["happenings"]
    for _ in range(2):
        kept.report(LossReport(7, 0, "unserved", 0, ""))
    kept.left("late", 7, 20, 31)  # much is given back over several entries
    for name in ("early", "late"):
        assert kept.explain(name)["happenings"] == [(20, 31, "left", 7, "worker", 0, 0, "", "")]


def test_the_journal_keeps_a_bounded_record_of_closed_sessions(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(journal, "UNTOLD_MAX", 3)
    kept = Journal()
    closed(kept, 7, "a", "b")
    closed(kept, 8, "c", "d")
    kept.report(LossReport(8, 0, "unserved", 0, ""))
    closed(kept, 9, "e", "f", "g")
    for session in (7, 9):
        kept.report(LossReport(session, 0, "unserved", 0, ""))
    assert [name for name in "abcdefg" if kept.explain(name)["happenings"]] == [*"cdefg"]


def test_a_late_report_takes_its_place_in_time() -> None:
    kept = Journal()
    closed(kept, 7, "a")
    note(kept, "a", 50)
    kept.report(LossReport(7, 0, "unserved", 0, ""))
    assert [one[1] for one in kept.explain("a")["happenings"]] == [31, 50]
