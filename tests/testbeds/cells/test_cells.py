"""The cells' own checks can fail, and no primitive is left out of them."""

from __future__ import annotations

from collections import defaultdict

import pytest

from tests.support.tables import TABLES
from tests.testbeds.cells.checks import CHECKS
from tests.testbeds.cells.client import FINAL_READER
from tests.testbeds.cells.notes import Note, NotesByKind
from tests.testbeds.cells.workloads import PERMITS, WORKLOADS


def good_notes() -> NotesByKind:
    body = {"of": "lock", "lost": False}
    event = {"by": "client", "of": "map"}
    messages = [{"revision": number, "value": f"m{number}"} for number in (1, 2, 3)]
    notes: dict[str, list[Note]] = {
        "body": [
            {**body, "began": 0, "at": 2, "token": 1, "permits": PERMITS, "lost": True},
            {**body, "began": 3, "at": 5, "token": 3, "permits": 1},
            {**body, "began": 4, "at": 6, "token": 2, "permits": 1},
        ],
        "event": [
            {**event, "revision": 1, "state": {}, "session": 1},
            {**event, "revision": 3, "state": {"k": "a"}, "session": 2},
            {**event, "revision": 4, "key": "k", "old": "a", "value": None},
            {**event, "revision": 5, "key": "k", "old": None, "value": "b"},
        ],
        "final": [{"of": "map", "state": {"k": "b"}}],
        "finished": [{"by": "client"}],
        "published": messages,
        "message": [{**one, "by": by} for by in ("client", FINAL_READER) for one in messages],
        "put": [{"value": "job"}],
        "worked": [{"value": "job"}],
        "once": [{"of": "ids", "value": 1}, {"of": "ids", "value": 2}],
        "balances": [{"values": [5, -5]}],
    }
    return defaultdict(list, notes)


def problems(notes: NotesByKind) -> str:
    return "\n".join(problem for check in CHECKS for problem in check(notes))


@pytest.mark.every_run
def test_every_primitive_has_a_workload() -> None:
    assert not TABLES.keys() - WORKLOADS.keys(), "add it to tests/testbeds/cells/workloads.py"


def test_good_notes_pass() -> None:
    assert not problems(good_notes())


@pytest.mark.parametrize(
    ("kind", "position", "changes", "problem"),
    [
        ("body", 0, [{"at": 3.5}], "bodies overlap"),
        ("body", 2, [{"token": 1}], "does not rise"),
        ("event", 1, [{"session": 1}], "without a lost session"),
        ("event", 2, [], "does not follow"),
        ("event", 2, [{}, {}], "does not follow"),
        ("event", 3, [{"revision": 2}], "does not follow"),
        ("event", 3, [], "ends with"),
        ("message", 1, [], "in place of"),
        ("message", 1, [{}, {}], "in place of"),
        ("message", 2, [], "in place of"),
        ("message", 4, [], "is lost"),
        ("message", 4, [{}, {}], "twice"),
        ("worked", 0, [], "job is lost"),
        ("once", 0, [{}, {}], "2 times"),
        ("balances", 0, [{"values": [5]}], "half a transfer"),
    ],
)
def test_a_note_that_is_changed_dropped_or_repeated_is_caught(
    kind: str, position: int, changes: list[Note], problem: str
) -> None:
    notes = good_notes()
    notes[kind][position : position + 1] = [notes[kind][position] | one for one in changes]
    assert problem in problems(notes)
