"""Raft's safety properties (figure 3.2 of the dissertation), and its commit rules."""

from __future__ import annotations

from typing import TYPE_CHECKING

import attrs

from folkmoot.core.protocol.batch import Batch
from folkmoot.core.raft import Configuration, Ready, Role
from folkmoot.core.raft.trace import Committed, RoleChanged
from tests.search.sim.checks import Checker
from tests.search.sim.checks.ledger import Book
from tests.support.raft.invariants import check_members

if TYPE_CHECKING:
    from tests.search.sim.member import Member


@attrs.define(eq=False, slots=False)
class ElectionSafety(Checker):
    rule = "§3.4: at most one leader in a term"
    leaders: dict[int, str] = attrs.field(factory=dict)

    def turned(self, member: Member) -> None:
        raft = member.raft.state
        if raft.role is Role.LEADER:
            leader = self.leaders.setdefault(raft.term, member.name)
            if leader != member.name:
                self.fail(f"servers {leader} and {member.name} both lead term {raft.term}")


@attrs.define(eq=False, slots=False)
class QuorumsIntersect(Checker):
    rule = "§4.3: no two configurations that follow one another decide without each other"
    present: dict[str, Configuration] = attrs.field(factory=dict)
    seen: set[object] = attrs.field(factory=set)

    def turned(self, member: Member) -> None:
        configuration = member.raft.state.configuration
        if configuration is not self.present.get(member.name):
            self.present[member.name] = configuration
            try:
                check_members(member.raft, self.seen)
            except AssertionError as error:
                self.fail(f"server {member.name} has in its log {error}")


@attrs.define(eq=False, slots=False)
class OneChangeAtATime(Checker):
    rule = "§4.1, D1, D2: members change when the last change and the own term have committed"

    def ready(self, member: Member, ready: Ready) -> None:
        raft = member.raft.state
        index = raft.configuration.index
        if raft.role is not Role.LEADER or index <= raft.commit_index:
            return
        if raft.log.term_at(index) == raft.term:  # skip a change made by an earlier leader
            before = member.raft.configuration_at(index - 1).index
            if before > raft.commit_index or raft.log.term_at(raft.commit_index) != raft.term:
                self.fail(
                    f"leader {member.name} of term {raft.term} changes the members at {index}, "
                    f"after {before}; committed is {raft.commit_index}"
                )


@attrs.define(eq=False, slots=False)
class TransfersEnd(Checker):
    rule = "§3.10, A14: a transfer of leadership is given up after an election timeout"

    def ready(self, member: Member, ready: Ready) -> None:
        leader, raft = member.raft._leader, member.raft.state
        if leader is not None and leader._transfer.target is not None:
            took_s = raft.now - raft.transferred_at
            if took_s > raft.config.election_timeout_s + raft.config.heartbeat_s:
                self.fail(f"leader {member.name} has been handing over for {took_s:.3f} s")


@attrs.define(eq=False, slots=False)
class LeaderAppendOnly(Checker):
    rule = "§3.5: a leader never overwrites or deletes entries of its log"
    led: dict[str, tuple[int, int, tuple[int, int]]] = attrs.field(factory=dict)

    def turned(self, member: Member) -> None:
        raft = member.raft.state
        if raft.role is not Role.LEADER:
            return
        book = self.world.ledger.logs[member.name]
        term, index, entry = self.led.get(member.name, (0, 0, (0, 0)))
        if term == raft.term and book.entries.get(index) != entry:
            self.fail(f"leader {member.name} of term {term} changed its log at {index}")
        last = book.last_index
        self.led[member.name] = (raft.term, last, book.entries[last])


@attrs.define(eq=False, slots=False)
class LogMatching(Checker):
    rule = "§3.5: logs that have an index and term in common are equal up to there"
    chains: dict[tuple[int, int], int] = attrs.field(factory=dict)

    def booted(self, member: Member, batches: list[Batch]) -> None:
        for batch in batches:
            self._match(member, batch)

    def ready(self, member: Member, ready: Ready) -> None:
        book = self.world.ledger.logs[member.name]
        for write in ready.writes:
            for batch in write.batches:
                if batch.last_index in book.entries:  # unless truncated in the same turn
                    self._match(member, batch)

    def _match(self, member: Member, batch: Batch) -> None:
        term, chain = self.world.ledger.logs[member.name].entries[batch.last_index]
        known = self.chains.setdefault((batch.last_index, term), chain)
        if known != chain:
            self.fail(f"server {member.name} has another log at {batch.last_index} term {term}")


@attrs.define(eq=False, slots=False)
class StateMachineSafety(Checker):
    rule = "§3.6.3: what one server takes as committed, every other has at that index as well"
    entries: dict[int, tuple[int, int]] = attrs.field(factory=dict)
    index: int = 0
    told: dict[tuple[str, int], int] = attrs.field(factory=dict)

    def turned(self, member: Member) -> None:
        commit_index = member.raft.state.commit_index
        key = (member.name, member.life)
        before = self.told.get(key, 0)
        if commit_index == before:
            return
        self.told[key] = commit_index
        if commit_index < before:
            self.fail(f"commit index {commit_index} of server {member.name} after {before}")
        book = self.world.ledger.logs[member.name]
        known = min(commit_index, self.index)
        if known and book.entries.get(known) != self.entries[known]:
            self.fail(
                f"server {member.name} has {book.entries.get(known)} at committed {known}, "
                f"others {self.entries[known]}"
            )
        if commit_index > self.index:
            self._extend(member, book, commit_index)

    def _extend(self, member: Member, book: Book, commit_index: int) -> None:
        """Record newly committed batches, and call the `committed` hook."""
        fresh = [end for end in _ends_after(book, self.index) if end <= commit_index]
        self.entries.update((end, book.entries[end]) for end in fresh)
        count = self.world.trace.count
        count("batches committed", len(fresh))
        count("entries committed", commit_index - self.index)
        self.index = commit_index
        self.world.checks.committed(member, commit_index, self.entries[commit_index])


def _ends_after(book: Book, index: int) -> list[int]:
    """Return the last index of each batch after `index`. They are few, so search from the end."""
    found: list[int] = []
    for end in reversed(book.ends):
        if end <= index:
            break
        found.append(end)
    return found[::-1]


@attrs.define(eq=False, slots=False)
class LeaderCompleteness(Checker):
    rule = "§3.6.3: a committed entry is in the log of every leader of a higher term"
    checked: tuple[str, int] = ("", 0)

    def turned(self, member: Member) -> None:
        raft = member.raft.state
        if raft.role is not Role.LEADER or self.checked == (member.name, raft.term):
            return
        self.checked = (member.name, raft.term)
        safety = self.world.safety
        index = safety.index
        if not index:
            return
        entry = safety.entries[index]
        found = self.world.ledger.logs[member.name].entries.get(index)
        if found != entry and entry[0] < raft.term:
            self.fail(
                f"leader {member.name} of term {raft.term} has {found} at {index}, "
                f"committed is {entry} (term, chain)"
            )


@attrs.define(eq=False, slots=False)
class CommitRule(Checker):
    rule = "§3.6.2: a leader commits by counting only entries of its own term"
    roles: dict[tuple[str, int], str] = attrs.field(factory=dict)

    def ready(self, member: Member, ready: Ready) -> None:
        key = (member.name, member.life)
        role = self.roles.get(key, Role.FOLLOWER)
        for event in ready.trace:
            if isinstance(event, RoleChanged):
                role = self.roles[key] = event.role
            elif isinstance(event, Committed) and role == Role.LEADER:
                term = self.world.ledger.logs[member.name].entries[event.index][0]
                if term != member.raft.term and member.raft.role is Role.LEADER:
                    self.fail(
                        f"leader {member.name} of term {member.raft.term} committed index "
                        f"{event.index} of term {term}"
                    )


@attrs.define(eq=False, slots=False)
class Monotone(Checker):
    rule = "§3.3, §3.6: term, commit index and applied index never fall"
    terms: dict[str, int] = attrs.field(factory=dict)
    applied_index: dict[tuple[str, int], int] = attrs.field(factory=dict)

    def turned(self, member: Member) -> None:
        raft, applied = member.raft.state, member.replica.multiplexer.index
        if raft.term < self.terms.get(member.name, 0):
            self.fail(f"term {raft.term} of server {member.name} after {self.terms[member.name]}")
        self.terms[member.name] = raft.term
        key = (member.name, member.life)
        if not self.applied_index.get(key, 0) <= applied <= raft.commit_index:
            self.fail(
                f"server {member.name} has applied {applied} after "
                f"{self.applied_index.get(key, 0)}, committed is {raft.commit_index}"
            )
        self.applied_index[key] = applied

    def died(self, member: Member) -> None:
        # A crash may lose an unsynced term, so compare later terms with the durable one. This is
        # safe: `PersistBeforeSpeaking` checks that no message revealed the lost term.
        self.terms[member.name] = self.world.ledger.disks[member.name].term
