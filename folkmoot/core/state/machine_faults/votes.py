"""Majority votes on machine faults, which keep replicas from diverging unnoticed.

Pure: no I/O, no clock, no randomness.

Identical machines fail identically, but members may run different versions of a machine. A member
therefore logs its *finding* for an entry: the fault that it saw, or that it saw none. It reports
the absence of a fault only after another member has reported one. A finding changes no state. The
first finding on which a majority agrees is the *verdict*, and later votes cannot change it.

1. Entry 17 breaks a resource on A and B, and both log that finding. C is down.
2. Two of three are a majority, so the verdict is that entry 17 broke the resource.
3. A restarts with corrected code. It reads the verdict from its log before applying entry 17, skips
   the call, and reaches the same state as B.
4. C returns. With the old code it has the same fault. With the new code entry 17 succeeds, so C
   stops when it reaches the verdict. Its next start proceeds as in step 3.

Servers learn of membership changes at different times, so a verdict must follow from the log alone.
Each finding is counted against the last configuration that precedes it in the log. A joint
configuration needs a majority of both sets.

1. A, B and C are voters. Entry 17 breaks a resource on A, which reports that at 20. B runs other
   code, and reports no fault at 21. C is lost, so there is no majority.
2. Entry 30 replaces C with D.
3. A repeats its finding at 40. D sees that even if it started from a snapshot at 25, and reports at
   41 that its copy is broken too.
4. A and D are a majority of A, B and D. Entry 41 establishes the verdict, and B stops.

If each server used its current voters, counts before and after the change could disagree. If they
used the voters as of entry 17, they would wait for C forever.

A starting server needs the verdicts for the entries after its snapshot. Its log has all their
findings, and the snapshot has the initial configuration, so it counts as every other server does.
For older entries the snapshot has the outcome, because no snapshot is taken while a verdict is
pending, unless disk space is low. If that outcome is wrong, the server contradicts the verdict when
it next sees a finding for the entry, and the members that know the verdict repeat theirs.

At startup the whole log is read, including an uncommitted tail. If that tail is overwritten, the
server may have followed a verdict that never committed. Findings are therefore counted again as
they are applied, and a server that followed a wrong verdict stops, as B does.

Whether a call times out depends on a member's speed, so a member may acknowledge a write and then
be outvoted. A member that only follows a verdict of a timeout does not report it. A missing report
thus tells a rescue that writes up to the verdict may have been acknowledged
(`server/offline/rescue.py`). So does a timeout of an entry that was in the member's log at startup,
because a power cut can erase the record that the call had succeeded.

A machine can also fail to serialize during compaction, which each server runs at a different index.
The server then names the resource in a FINDINGS entry, and all members try to serialize the machine
at that entry, so that they reach the same outcome. A FINDINGS entry also breaks the resources on
whose results no majority agrees (core/replica/maintenance/result_comparison.py).

`core/replica/replica.py` passes in the output of applied batches, and proposes the reports.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import chain, islice
from typing import Any

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.errors import RemoteProtocolError
from folkmoot.core.protocol.batch import (
    FLAG_CONFIGURATION,
    FLAG_FINDINGS,
    FLAG_UNSETTLED,
    Batch,
    Group,
    Kind,
)
from folkmoot.core.protocol.codec import pack, unpack
from folkmoot.core.protocol.fault_record import MARKED, Fault
from folkmoot.core.state.apply_results import Applied, Found
from folkmoot.core.state.machine_faults import Outvoted
from folkmoot.core.state.resources.resource import Resource
from folkmoot.core.types import NodeId

KEYS_MAX = 1024
"""The most (log index, resource ID) pairs for which a running server remembers fault reports.

Pairs that still await a majority do not count, and the oldest of the others are dropped first. The
scan of the log at startup has no limit.
"""
SETTLED_MS = 1000
"""The log time within which a leader is assumed to apply an entry and report its machine faults.

A batch in the log thus shows that entries at least this much older have no unreported faults. A
leader that is further behind, for example after a stall, sets FLAG_UNSETTLED on the batch.
Configuration batches and the first batch of a Raft term show nothing either.
"""
FAULTS_MAX = 128
"""The most faults in one FINDINGS entry, about 64 KiB."""
REMIND = 10
"""While no majority agrees on a fault, a server repeats its report every REMIND * `retry_s`."""
STARTUP_INDEX_LEVEL = 8
"""From this feature level, a report of a timeout includes `Found.startup_index`."""
DIVERGED_LEVEL = 9
"""From this feature level, members compare results, and a report may have `Found.diverged`."""

Key = tuple[int, int]
"""Identifies a possible machine fault on which servers vote: (log index, resource ID)."""
Quorums = Sequence[Collection[NodeId]]
"""One set of voters, or the two of a joint configuration: a majority of each must agree."""


def encode_findings(
    node_id: int,
    faults: Sequence[Fault],
    unsaved: Sequence[int] = (),
    startup_index: int | None = None,
    diverged: Sequence[int] = (),
) -> Group:
    """Encode a server's report on machine faults as a FINDINGS entry.

    A `Fault` with an empty error says that the machine did not fail on this server. `unsaved` has
    the IDs of the resources that the server could not serialize, and `diverged` those to break.
    """
    found = [node_id, [fault.pack() for fault in faults], list(unsaved)]
    if diverged:
        found += [startup_index or 0, list(diverged)]
    elif startup_index is not None and any(fault.is_timeout for fault in faults):
        found.append(startup_index)
    return Group(Kind.FINDINGS, 1, pack(found))


def decode_findings(payload: bytes) -> Found:
    """Decode a FINDINGS payload. Raises RemoteProtocolError if it is malformed."""
    fields = unpack(payload)
    try:
        node_id, faults, unsaved, *more = fields
        found = [Fault.unpack(fault) for fault in faults]
        if {int} != {*map(type, [node_id, *unsaved, *more[:1], *chain(*more[1:])])}:
            raise TypeError("a field is of another type")
        return Found(node_id, found, unsaved, *more)
    except (TypeError, ValueError) as error:
        raise RemoteProtocolError(f"FINDINGS is [node id, faults, resources]: {error}") from error


@lazy_attrs.define
class Case:
    """The servers' votes on whether, and how, one resource's machine failed at one log entry."""

    votes: dict[int, Fault] = attrs.field(factory=dict)
    """The outcome that each server last reported, by node ID. An empty error means no fault."""
    verdict: Fault | None = None
    """The first outcome, a fault or its absence, that a majority of voters reported, if any."""


class Reports:
    """Collects servers' reports on machine faults from the log, and finds the majority outcomes."""

    def __init__(self) -> None:
        self.cases: dict[Key, Case] = {}
        self.settled = 0
        """The index up to which the log reports every fault that occurred (see `SETTLED_MS`)."""

    def take(self, found: Found, quorums: Quorums) -> None:
        """Count one server's fault reports as votes, and record a verdict if a majority agrees.

        `quorums` must be the voters of the last configuration before the reports in the log.
        """
        for fault in found.faults:
            case = self.cases.setdefault((fault.index, fault.resource_id), Case())
            case.votes[found.node_id] = fault
            if case.verdict is None and _agrees(case.votes, fault, quorums):
                case.verdict = fault

    def reading(
        self, batches: Iterable[Batch], quorums: Quorums, quorums_of: Callable[[Batch], Quorums]
    ) -> Iterator[Batch]:
        """Yield the batches of a log, counting the findings in them.

        `quorums` are the voters at the start of the log. `quorums_of` extracts the new voters from
        a batch that contains a configuration.
        """
        recent: deque[tuple[int, int]] = deque()
        term = 0
        for batch in batches:
            recent.append((batch.log_time, batch.last_index))
            # Raft creates configurations and a term's first batch regardless of what has been
            # applied, so they do not show that the faults of earlier entries were reported.
            if batch.term == term and not batch.flags & (FLAG_UNSETTLED | FLAG_CONFIGURATION):
                while batch.log_time - recent[0][0] >= SETTLED_MS:
                    self.settled = recent.popleft()[1]
            term = batch.term
            if batch.flags & FLAG_CONFIGURATION:
                quorums = quorums_of(batch)
            if batch.flags & FLAG_FINDINGS:
                for group in batch.groups:
                    if group.kind == Kind.FINDINGS:
                        with suppress(RemoteProtocolError):  # applying ignores it too
                            self.take(decode_findings(group.payload), quorums)
                batch.release()
            yield batch

    def reported(self, node_id: int | None = None) -> set[Key]:
        """Return the (log index, resource ID) pairs for which a server has reported a fault.

        If `node_id` is given, only that server's reports count.
        """
        return {
            key
            for key, case in self.cases.items()
            if any(one.error and node_id in (None, member) for member, one in case.votes.items())
        }

    def faults(self) -> list[Fault]:
        """Return the faults that a majority has confirmed."""
        verdicts = (case.verdict for case in self.cases.values())
        return [fault for fault in verdicts if fault is not None and fault.error]


@lazy_attrs.define
class Findings:
    """Reports this server's machine faults, and checks them against the majority's.

    A *case* is one resource at one log entry. A server's *finding* is the fault that it saw there,
    or that it saw none. The *verdict* is the first finding on which a majority agrees.

    - `_unreported` holds findings that this member has not yet seen applied, or must repeat. Those
      also in `_new` have yet to be proposed.
    - A case is in `_open` while it has no verdict and some voter has not reported. Cases at or
      below `base` count as decided by the snapshot, unless an operator marked the fault.
    - This member's finding for an open case is in `_unreported`, or is its latest in the log.
    """

    node_id: NodeId
    retry_s: float
    base: int
    """The index of the snapshot from which this member started."""
    known: Collection[Key] = ()
    """The faults that this member knew before it applied their entries, and so reproduced."""
    reports: Reports = attrs.field(factory=Reports)
    """All servers' fault reports in the entries that this server has applied."""
    is_quiet: bool = True
    """Whether nothing is to be reported or awaited, so the main loop can skip this object."""
    _own: dict[Key, Fault] = attrs.field(factory=dict)
    """The faults that this member has found since it started."""
    _unreported: dict[Key, Fault] = attrs.field(factory=dict)
    _new: dict[Key, None] = attrs.field(factory=dict)
    _unsaved: dict[int, None] = attrs.field(factory=dict)
    """The IDs of the resources that this server could not serialize for a snapshot.

    Each is removed when a FINDINGS entry that names it is applied.
    """
    _diverged: dict[int, None] = attrs.field(factory=dict)
    """The IDs of the resources to break because their results differ, until they are broken."""
    _open: set[Key] = attrs.field(factory=set)
    _report_at: float = 0.0
    _remind_at: float = 0.0
    """When to repeat this server's reports on faults that no majority has decided yet."""
    _forgotten: int = 0
    """The highest log index of a fault that was evicted from `_own`."""

    @property
    def is_open(self) -> bool:
        """Whether a vote on a machine fault, or a check of a machine, is still outstanding.

        The check is the one that all servers make after this server failed to serialize a machine.
        """
        return bool(self._open or self._unsaved)

    def found_after(self, index: int) -> tuple[Key, ...]:
        """Return (log index, resource ID) for each fault that this server found after `index`."""
        return tuple(key for key in self._own if key[0] > index)

    def forbids_freeze(self, *, is_disk_low: bool) -> bool:
        """Return whether a compaction must wait before it freezes the state.

        A compaction normally waits while a vote on a machine fault is undecided. It does not if
        disk space is low, because an absent server could delay the vote indefinitely. It always
        waits for the check of a machine that failed to serialize, as another freeze would fail too.
        """
        return bool(self._unsaved) if is_disk_low else self.is_open

    def could_not_save(self, resource_id: int) -> None:
        """Ask all members to check a resource whose machine could not be serialized here."""
        self._unsaved[resource_id] = None
        self._report_at = 0.0
        self._note_quiet()

    def results_differ(self, resource_ids: Iterable[int]) -> None:
        """Ask all members to break resources on whose results no majority agrees."""
        self._diverged |= dict.fromkeys(resource_ids)
        self._report_at = 0.0
        self._note_quiet()

    def applied(
        self, applied: Applied, resources: Mapping[int, Resource], quorums: Quorums
    ) -> None:
        """Process the faults and findings of an applied batch, whose voters are `quorums`.

        Raises Outvoted if this member's outcome differs from a verdict.
        """
        for failed in applied.failed:
            fault = failed.fault
            key = (fault.index, fault.resource_id)
            self._own[key] = fault
            self._compare(key, fault, quorums)
        for found in applied.found:
            self.reports.take(found, quorums)
            for resource_id in found.unsaved:
                self._unsaved.pop(resource_id, None)
            for fault in found.faults:
                key = (fault.index, fault.resource_id)
                own = self._finding(fault, resources)
                self._compare(key, own, quorums)
                if self.reports.cases[key].verdict not in (None, fault):
                    # The sender disagrees with the verdict. Repeat this server's vote, because the
                    # sender's log may start after the original one.
                    self._queue_report(key, own)
        self._diverged = {
            i: None for i in self._diverged if i in resources and resources[i].fault is None
        }
        _forget_oldest(self.reports.cases, self._open)
        self._forgotten = max(self._forgotten, _forget_oldest(self._own))
        self._note_quiet()

    def begin_from(self, index: int) -> None:
        """Continue from a snapshot at `index` that another member sent."""
        self.base = index
        self._open = {key for key in self._open if key[0] > index}
        self._note_quiet()

    @property
    def _has_news(self) -> bool:
        return bool(self._unreported or self._unsaved or self._diverged)

    def _note_quiet(self) -> None:
        self.is_quiet = not (self._has_news or self.is_open)

    def _finding(self, theirs: Fault, resources: Mapping[int, Resource]) -> Fault:
        """Return this server's outcome for the entry and resource of the report `theirs`.

        A missing resource does not imply agreement. If it broke here and was deleted, the fault is
        in `_own` or `known`, unless it is too old. Otherwise there was no fault here: for example,
        this member rejected the command that created the resource elsewhere.
        """
        own = self._own.get((theirs.index, theirs.resource_id))
        if own is not None:
            return own
        resource = resources.get(theirs.resource_id)
        if resource is None:
            is_old = theirs.index <= max(self.base, self._forgotten)
            if is_old or (theirs.index, theirs.resource_id) in self.known:
                verdict = self.reports.cases[theirs.index, theirs.resource_id].verdict
                return verdict or theirs  # no state remains that could differ
        elif resource.fault is not None and resource.fault.index == theirs.index:
            return resource.fault
        return Fault(theirs.index, theirs.resource_id, "", "")

    def _compare(self, key: Key, own: Fault, quorums: Quorums) -> None:
        case = self.reports.cases.get(key) or Case()
        is_observed = key in self._own and key not in self.known
        only_follows = own.is_timeout and case.verdict == own and not is_observed
        if case.votes.get(self.node_id) == own or only_follows:
            self._unreported.pop(key, None)
            self._new.pop(key, None)
        elif self._unreported.get(key) != own:
            self._queue_report(key, own)
        verdict, voters = case.verdict, {voter for voters in quorums for voter in voters}
        is_new = key[0] > self.base or own.error == MARKED
        if verdict is None and is_new and not case.votes.keys() >= voters:
            self._open.add(key)
        else:
            self._open.discard(key)
        if verdict is not None and verdict != own:
            why = "Their machines differ: install the same version on all members and start"
            if own.error == MARKED:
                why = "It was marked on this member and not on them, so the mark is removed: start"
            elif own.is_timeout:
                why = "The call took too long only here: raise machine_timeout_s and start"
            elif verdict.is_timeout:
                why = "A rescue will include the writes that this server has acknowledged. Start"
            raise Outvoted(
                f"resource {key[1]}: this server, {self.node_id}, finds that {_text(own)}; a "
                f"majority of the members finds that {_text(verdict)}. {why} this one again, which "
                "then goes on as they do",
                own,
            )

    def _queue_report(self, key: Key, own: Fault) -> None:
        self._unreported[key] = own
        self._new[key] = None
        self._report_at = 0.0

    def leader_changed(self) -> None:
        """Make pending fault reports due at once, as the previous leader may have lost them."""
        self._report_at = 0.0

    def next_report(self, now: float, startup_index: int | None = None) -> Group | None:
        """Return the entry to propose now, if any. Findings are retried until they are applied."""
        if now < self.deadline():
            return None
        if not self._has_news:
            cases = self.reports.cases
            self._unreported = {key: cases[key].votes[self.node_id] for key in self._open}
        self._new = self._new or dict.fromkeys(self._unreported)
        keys = list(islice(self._new, FAULTS_MAX))
        for key in keys:
            del self._new[key]
        if not self._new:
            self._report_at = now + self.retry_s
        self._remind_at = now + REMIND * self.retry_s
        faults, unsaved = [self._unreported[key] for key in keys], list(self._unsaved)
        diverged = list(islice(self._diverged, FAULTS_MAX))
        return encode_findings(self.node_id, faults, unsaved[:FAULTS_MAX], startup_index, diverged)

    def deadline(self) -> float:
        """Return the time at which `next_report` will next return an entry."""
        if self._has_news:
            return self._report_at
        return self._remind_at if self._open else math.inf


def is_majority(members: Collection[int], quorums: Quorums) -> bool:
    """Return whether `members` include a majority of each set of voters."""
    return all(2 * sum(i in members for i in voters) > len(voters) for voters in quorums)


def _agrees(votes: Mapping[int, Fault], fault: Fault, quorums: Quorums) -> bool:
    """Return whether a majority of each set of voters has reported this finding."""
    return is_majority({i for i, vote in votes.items() if vote == fault}, quorums)


def _forget_oldest(table: dict[Key, Any], needed: Collection[Key] = ()) -> int:
    """Evict the oldest keys beyond `KEYS_MAX`, sparing those in `needed`.

    Returns the highest log index among the evicted keys, or 0.
    """
    last, count = 0, len(table) - len(needed) - KEYS_MAX
    if count > 0:
        for key in list(islice((one for one in table if one not in needed), count)):
            last = max(last, key[0])
            del table[key]
    return last


def _text(fault: Fault) -> str:
    return str(fault) if fault.error else f"nothing failed at entry {fault.index}"
