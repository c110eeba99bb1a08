"""The safety properties that are checked after every step (§3.2, §3.8, §6.4)."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import combinations
from typing import NamedTuple


class Entry(NamedTuple):
    term: int
    data: bytes


Entries = tuple[Entry, ...]


class View(NamedTuple):
    """The part of a server's state that the properties use. Logs include compacted entries."""

    term: int
    is_leader: bool
    log: Entries
    stored: Entries
    """The log that would survive a crash."""
    commit_index: int
    quorums: tuple[frozenset[int], ...]


Views = Mapping[int, View]


class Violation(Exception):
    def __init__(self, name: str, detail: str) -> None:
        super().__init__(f"{name}: {detail}")
        self.name = name


class History(NamedTuple):
    """What the properties must remember of an execution, because the servers may forget it."""

    leaders: frozenset[tuple[int, int]] = frozenset()
    """The term and ID of each leader so far."""
    committed: Entries = ()
    commit_terms: tuple[int, ...] = ()
    """For each committed entry, the term in which it was first seen to commit."""
    read_floors: tuple[int, ...] = ()
    """For each read so far, the number of entries that were committed when it started."""

    def with_read(self) -> History:
        return self._replace(read_floors=(*self.read_floors, len(self.committed)))

    def after(self, views: Views, reads: tuple[tuple[int, int], ...]) -> History:
        """Add the state after a step, and the reads that it confirmed. Raises Violation."""
        leaders = {(view.term, server) for server, view in views.items() if view.is_leader}
        furthest = max(views.values(), key=lambda view: view.commit_index)
        new = furthest.log[len(self.committed) : furthest.commit_index]
        history = self._replace(
            leaders=self.leaders | leaders,
            committed=self.committed + new,
            commit_terms=self.commit_terms + (furthest.term,) * len(new),
        )
        _check_election_safety(history)
        _check_log_matching(views)
        _check_state_machine_safety(history, views)
        _check_leader_completeness(history, views)
        _check_read_freshness(history, reads)
        if new:
            _check_durability(history, views, furthest)
        return history


def _check_election_safety(history: History) -> None:
    for (term, one), (other_term, other) in combinations(sorted(history.leaders), 2):
        if term == other_term:
            raise Violation("election safety", f"servers {one} and {other} both led term {term}")


def _check_log_matching(views: Views) -> None:
    logs = {log: server for server, view in views.items() for log in (view.log, view.stored)}
    for one, other in combinations(logs, 2):
        for index, (mine, theirs) in enumerate(zip(one, other, strict=False), 1):
            if mine.term == theirs.term and one[:index] != other[:index]:
                raise Violation(
                    "log matching",
                    f"servers {logs[one]} and {logs[other]} both have term {mine.term} at index "
                    f"{index}, but their logs differ up to there",
                )


def _check_state_machine_safety(history: History, views: Views) -> None:
    """Compare all committed entries, which include those that a server has applied."""
    for server, view in views.items():
        if view.log[: view.commit_index] != history.committed[: view.commit_index]:
            raise Violation(
                "state machine safety",
                f"server {server} has committed up to index {view.commit_index}, but other "
                "entries were committed there before",
            )


def _check_leader_completeness(history: History, views: Views) -> None:
    for server, view in views.items():
        for index, term in enumerate(history.commit_terms, 1):
            is_later_leader = view.is_leader and view.term > term
            if is_later_leader and view.log[:index] != history.committed[:index]:
                raise Violation(
                    "leader completeness",
                    f"server {server} leads term {view.term} without entry {index}, which was "
                    f"committed in term {term}",
                )


def _check_read_freshness(history: History, reads: tuple[tuple[int, int], ...]) -> None:
    for number, index in reads:
        if index < history.read_floors[number]:
            raise Violation(
                "read freshness",
                f"read {number} was confirmed at index {index}, but entry "
                f"{history.read_floors[number]} was committed before it started",
            )


def _check_durability(history: History, views: Views, committer: View) -> None:
    index = len(history.committed)
    synced = {server for server, view in views.items() if view.stored[:index] == history.committed}
    if any(2 * len(voters & synced) <= len(voters) for voters in committer.quorums):
        raise Violation(
            "durability", f"entry {index} is committed, but synced only on servers {sorted(synced)}"
        )
