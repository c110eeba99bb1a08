"""Checks of the clients' notes, for promises that a history of calls cannot show.

Each yields a sentence for every violation.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from itertools import zip_longest
from typing import Any

from tests.testbeds.cells.client import FINAL_READER
from tests.testbeds.cells.notes import Note, NotesByKind
from tests.testbeds.cells.workloads import PERMITS


def _grouped(notes: Iterable[Note], *fields: str) -> Iterable[list[Note]]:
    groups = defaultdict(list)
    for note in notes:
        groups[tuple(note[field] for field in fields)].append(note)
    return groups.values()


def _overlap(one: Note, other: Note) -> bool:
    return bool(one["began"] < other["at"] and other["began"] < one["at"])


def _bodies_in_order(notes: NotesByKind) -> Iterable[list[Note]]:
    return _grouped(sorted(notes["body"], key=lambda body: body["began"]), "of")


def bodies_exclude_each_other(notes: NotesByKind) -> Iterator[str]:
    for bodies in _bodies_in_order(notes):
        inside: list[Note] = []
        for body in bodies:
            # A leader whose clock is fast beyond client.drift_margin ends a session before its
            # client stops. Then only the token protects, as docs/guarantees.md says.
            if body["lost"] and any(_overlap(body, one) for one in notes["false clocks"]):
                continue
            inside = [*(other for other in inside if _overlap(body, other)), body]
            if sum(one["permits"] for one in inside) > PERMITS:
                yield f"bodies overlap: {inside}"


def tokens_rise(notes: NotesByKind) -> Iterator[str]:
    """Bodies that may run side by side may also begin in any order."""
    for bodies in _bodies_in_order(notes):
        highest: dict[int, int] = {}
        for body in bodies:
            for permits, token in highest.items():
                if permits + body["permits"] > PERMITS and token >= body["token"]:
                    yield f"the token does not rise above {token}: {body}"
            highest[body["permits"]] = max(body["token"], highest.get(body["permits"], 0))


def watches_miss_nothing(notes: NotesByKind) -> Iterator[str]:
    """Each event continues the state that those before it built, up to the final state."""
    survivors = {note["by"] for note in notes["finished"]}
    states: dict[tuple[str, str], dict[str, Any]] = {}
    for events in _grouped(notes["event"], "by", "of"):
        state: dict[str, Any] = {}
        revision, session = 0, None
        for event in events:
            if "state" in event:
                if event["session"] == session or event["revision"] < revision:
                    yield f"a watch starts over without a lost session, or in the past: {event}"
                state, session = dict(event["state"]), event["session"]
            else:
                if event["revision"] <= revision or event["old"] != state.get(event["key"]):
                    yield f"the event does not follow {state} at revision {revision}: {event}"
                state[event["key"]] = event["value"]
            revision = event["revision"]
        present = {key: value for key, value in state.items() if value is not None}
        states[events[0]["by"], events[0]["of"]] = present
    for final in notes["final"]:
        for client in sorted(survivors):
            if (seen := states.get((client, final["of"]))) != final["state"]:
                yield f"the watch of {client} ends with {seen}, but a server has {final}"


def subscribers_see_the_whole_topic(notes: NotesByKind) -> Iterator[str]:
    seen = defaultdict(list)
    for note in notes["message"]:
        seen[note["by"]].append((note["revision"], note["value"]))
    whole = seen[FINAL_READER]
    if whole != sorted(whole) or len({value for _, value in whole}) < len(whole):
        yield "the topic has a message twice or out of order"
    for lost in sorted({(one["revision"], one["value"]) for one in notes["published"]} - {*whole}):
        yield f"the acknowledged message {lost} is lost"
    survivors = {note["by"] for note in notes["finished"]}
    for client in sorted({*survivors, *seen}):
        expected = whole if client in survivors else whole[: len(seen[client])]
        for got, wanted in zip_longest(seen[client], expected):
            if got != wanted:
                yield f"{client} got the message {got} in place of {wanted}"
                break


def no_job_is_lost(notes: NotesByKind) -> Iterator[str]:
    worked = {note["value"] for note in notes["worked"]}
    return (f"a job is lost: {note}" for note in notes["put"] if note["value"] not in worked)


def nothing_is_given_twice(notes: NotesByKind) -> Iterator[str]:
    given = Counter(f"{note['of']} gave {note['value']}" for note in notes["once"])
    return (f"{what} {count} times" for what, count in given.items() if count > 1)


def transfers_are_whole(notes: NotesByKind) -> Iterator[str]:
    return (f"half a transfer shows: {note}" for note in notes["balances"] if sum(note["values"]))


EVENT_CHECKS = watches_miss_nothing, subscribers_see_the_whole_topic
CHECKS = (
    *EVENT_CHECKS,
    bodies_exclude_each_other,
    tokens_rise,
    no_job_is_lost,
    nothing_is_given_twice,
    transfers_are_whole,
)
