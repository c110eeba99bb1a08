"""Findings of members about machines that fail, told in the log, so that none goes its own way.

Pure: no I/O, no clock, no randomness. Equal machines fail alike, and then the state is the same
everywhere (core/state/machine_faults/). They are not always equal: one member may run another
version of a machine. So what a member FINDS at an entry, a fault or none, goes into the log.

    1. entry 17 breaks a resource on A and B. Both say so in the log; C was down.
    2. two of three are a majority: that 17 broke it is the VERDICT, for each member that reads the
       log.
    3. the machine is mended. A starts again, reads the verdict in its log before it applies
       17, and does not call the machine there: it comes to the state that B is in.
    4. C comes back, with the old machine, and finds the same. Or with the new one, and finds
       nothing at 17: it hears of the verdict, and stops. At its next start it is as in 3.

A member that finds nothing speaks only when another has found something. A finding is no command:
it changes no state.

WHOSE FINDINGS COUNT. Members change, and each server learns of it at another time. So a verdict
follows from the log alone: a finding is counted with the voters of the last configuration before it
in the log, and as in any decision there must be a majority of both sets while voters change. The
first finding with which a majority has found the same makes the verdict. It stands, whoever votes
later.

    1. A, B and C vote. Entry 17 breaks a resource on A, which says so at 20. B has another version,
       and says at 21 that it found nothing. C is lost, and without it there is no majority.
    2. entry 30 puts D in the place of C.
    3. A still awaits a verdict, so at 40 it says again what it found. D hears of it, though it may
       have begun with a snapshot of entry 25, and says at 41 what its own state is: broken, too.
    4. these are two of A, B and D. Whoever reads entry 41 has the verdict, and B stops.

With the voters of the moment, a server that counts before the change and one that counts after it
would come to different verdicts. With the voters of entry 17, all would wait for C for ever.

A server that starts needs the verdicts about what lies BEHIND ITS SNAPSHOT. All findings about that
lie there, too, and so does every configuration but the first, which the snapshot has: it counts as
all others do. Of older entries the snapshot has the outcome, as none is made while a verdict is
awaited, except on a low disk. If it has the wrong one, its server says otherwise than the verdict
once it hears of the entry; whoever has the verdict then says it again.

At a start the log is read TO ITS END, which may not be committed. If other entries take its place,
a verdict was heeded that never was. So what is applied is counted anew, and a server that went by a
wrong verdict stops like B.

A machine may also fail to say what its state is, when a server compacts: at an index of its own.
So it names the resource here, and all members have the machine try it at this entry, where it fails
on all of them or on none.

`core/replica/replica.py` drives it: it hands over what applying brought up, and proposes what there
is to say.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import islice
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
from folkmoot.core.protocol.fault_record import MARKED, Fault
from folkmoot.core.state.apply_results import Applied, Found
from folkmoot.core.state.machine_faults import Outvoted
from folkmoot.core.state.resources.resource import Resource
from folkmoot.core.types import NodeId
from folkmoot.transport.codec import pack, unpack

KEYS_MAX = 1024
"""Entries about which findings are remembered while a server runs, beside those that await a
verdict; the oldest are forgotten. A start takes all that its log has.
"""
SETTLED_MS = 1000
"""A leader has applied what is so much older than the batch it proposes, and told what failed.

One that has not, after a stall say, gives the batch FLAG_UNSETTLED.
"""
FAULTS_MAX = 128
"""Faults in one group: some 64 KiB."""
REMIND = 10
"""Who awaits a verdict says again what it found, after so many times `Findings.retry_s`."""

Key = tuple[int, int]
"""(entry, resource)"""
Quorums = Sequence[Collection[NodeId]]
"""One set of voters, or the two of a joint configuration: a majority of each must agree."""


def encode_findings(node_id: int, faults: Sequence[Fault], unsaved: Sequence[int] = ()) -> Group:
    """Make the entry in which a member says what it found. A fault without an error is none."""
    found = [node_id, [fault.pack() for fault in faults], list(unsaved)]
    return Group(Kind.FINDINGS, 1, pack(found))


def decode_findings(payload: bytes) -> Found:
    """Return who found what. Raises RemoteProtocolError."""
    fields = unpack(payload)
    try:
        node_id, faults, unsaved = fields
        found = [Fault.unpack(fault) for fault in faults]
        if {int} != {*map(type, [node_id, *unsaved])}:
            raise TypeError("a field is of another type")
    except (TypeError, ValueError) as error:
        raise RemoteProtocolError(f"FINDINGS is [node id, faults, resources]: {error}") from error
    return Found(node_id, found, unsaved)


@lazy_attrs.define
class Case:
    """What members have found of one resource at one entry."""

    said: dict[int, Fault] = attrs.field(factory=dict)
    """By member: its last word."""
    verdict: Fault | None = None
    """What a majority has found first."""


class Reports:
    """The findings of all members, as far as a log was read, and the verdicts that they make."""

    def __init__(self) -> None:
        self.cases: dict[Key, Case] = {}
        self.settled = 0
        """Where the log tells of no fault up to this entry, there was none: see SETTLED_MS."""

    def take(self, found: Found, quorums: Quorums) -> None:
        """Count what one member says, with the voters of the configuration before it."""
        for fault in found.faults:
            case = self.cases.setdefault((fault.index, fault.resource_id), Case())
            case.said[found.node_id] = fault
            if case.verdict is None and _agrees(case.said, fault, quorums):
                case.verdict = fault

    def reading(
        self, batches: Iterable[Batch], quorums: Quorums, quorums_of: Callable[[Batch], Quorums]
    ) -> Iterator[Batch]:
        """Pass the batches of a log on, and count what they say.

        `quorums` are the voters that the log begins with, `quorums_of` says which a batch brings
        that holds a configuration.
        """
        recent: deque[tuple[int, int]] = deque()
        term = 0
        for batch in batches:
            recent.append((batch.log_time, batch.last_index))
            # Consensus makes configurations and the first batch of a term, whatever is applied.
            if batch.term == term and not batch.flags & (FLAG_UNSETTLED | FLAG_CONFIGURATION):
                while batch.log_time - recent[0][0] >= SETTLED_MS:
                    self.settled = recent.popleft()[1]
            term = batch.term
            if batch.flags & FLAG_CONFIGURATION:
                quorums = quorums_of(batch)
            if batch.flags & FLAG_FINDINGS:
                for group in batch.groups:
                    if group.kind == Kind.FINDINGS:
                        with suppress(RemoteProtocolError):  # nor does apply heed it
                            self.take(decode_findings(group.payload), quorums)
                batch.release()
            yield batch

    def reported(self, node_id: int | None = None) -> set[Key]:
        """Return where that member has found a fault; by default, where any member has."""
        return {
            key
            for key, case in self.cases.items()
            if any(one.error and node_id in (None, member) for member, one in case.said.items())
        }

    def faults(self) -> list[Fault]:
        """Return the faults that are verdicts."""
        verdicts = (case.verdict for case in self.cases.values())
        return [fault for fault in verdicts if fault is not None and fault.error]


@lazy_attrs.define
class Findings:
    """One member's part.

    - What is in `_unsaid` is not in the log yet, as far as was applied here, or is to be said
      again. What of it is in `_new`, too, was not proposed either.
    - A key is in `_open` while voters that have not spoken could still make a verdict. What lies at
      or below `base` is not: a snapshot was made of it, so there was one.
    - What was found here of a key in `_open` is in `_unsaid`, or this member's last word.
    """

    node_id: NodeId
    retry_s: float
    base: int
    """The index of the state that this member began with."""
    known: Collection[Key] = ()
    """Where it was told of faults before it applied the entries, so that it came to them, too."""
    reports: Reports = attrs.field(factory=Reports)
    """Of what was applied here."""
    is_quiet: bool = True
    """There is nothing to say and no verdict to await: so turns need not ask."""
    _own: dict[Key, Fault] = attrs.field(factory=dict)
    """Faults found here since the start."""
    _unsaid: dict[Key, Fault] = attrs.field(factory=dict)
    _new: dict[Key, None] = attrs.field(factory=dict)
    _unsaved: dict[int, None] = attrs.field(factory=dict)
    """Resources that could not be saved here, until all have looked at them."""
    _open: set[Key] = attrs.field(factory=set)
    _say_at: float = 0.0
    _remind_at: float = 0.0
    """When to say again what is awaited."""
    _forgotten: int = 0
    """The last entry of which a fault may have been forgotten from `_own`."""

    @property
    def is_open(self) -> bool:
        """Whether a verdict is awaited: the state here may turn out to differ from the others', or
        not to be saved at all.
        """
        return bool(self._open or self._unsaved)

    def found_after(self, index: int) -> tuple[Key, ...]:
        """Return where this member has found a fault after an entry."""
        return tuple(key for key in self._own if key[0] > index)

    def forbids_freeze(self, *, is_disk_low: bool) -> bool:
        """Whether the state here is not to be frozen for a compaction yet.

        A low disk does not wait for a verdict, which a member that is away may delay. It does wait
        for a machine that could not be saved: the next freeze would fail like the last.
        """
        return bool(self._unsaved) if is_disk_low else self.is_open

    def could_not_save(self, resource_id: int) -> None:
        """Have all members look at a resource whose machine could not say what its state is."""
        self._unsaved[resource_id] = None
        self._say_at = 0.0
        self._note_quiet()

    def applied(
        self, applied: Applied, resources: Mapping[int, Resource], quorums: Quorums
    ) -> None:
        """Take what a batch brought up, at which `quorums` vote. Raises Outvoted where this member
        found otherwise than a majority.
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
                    self._tell(key, own)  # for who began behind what the others have said
        _forget_oldest(self.reports.cases, self._open)
        self._forgotten = max(self._forgotten, _forget_oldest(self._own))
        self._note_quiet()

    def begin_from(self, index: int) -> None:
        """Go on with a state that another member's snapshot brought."""
        self.base = index
        self._open = {key for key in self._open if key[0] > index}
        self._note_quiet()

    def _note_quiet(self) -> None:
        self.is_quiet = not (self._unsaid or self.is_open)

    def _finding(self, theirs: Fault, resources: Mapping[int, Resource]) -> Fault:
        """Return what this member found where another one found something.

        Where there is no such resource, it may have been deleted, and then it failed here, too, or
        is in `known`. Or the command that created it elsewhere was refused here: it never was.
        """
        own = self._own.get((theirs.index, theirs.resource_id))
        if own is not None:
            return own
        resource = resources.get(theirs.resource_id)
        if resource is None:
            is_old = theirs.index <= max(self.base, self._forgotten)
            if is_old or (theirs.index, theirs.resource_id) in self.known:
                verdict = self.reports.cases[theirs.index, theirs.resource_id].verdict
                return verdict or theirs  # there is nothing left that could differ
        elif resource.fault is not None and resource.fault.index == theirs.index:
            return resource.fault
        return Fault(theirs.index, theirs.resource_id, "", "")

    def _compare(self, key: Key, own: Fault, quorums: Quorums) -> None:
        case = self.reports.cases.get(key) or Case()
        if case.said.get(self.node_id) == own:
            self._unsaid.pop(key, None)
            self._new.pop(key, None)
        elif self._unsaid.get(key) != own:
            self._tell(key, own)
        verdict, voters = case.verdict, {voter for voters in quorums for voter in voters}
        is_new = key[0] > self.base or own.error == MARKED
        if verdict is None and is_new and not case.said.keys() >= voters:
            self._open.add(key)
        else:
            self._open.discard(key)
        if verdict is not None and verdict != own:
            why = "Their machines differ: install the same version on all members and start"
            if own.error == MARKED:
                why = "It was marked on this member and not on them, so the mark is removed: start"
            raise Outvoted(
                f"resource {key[1]}: this server, {self.node_id}, finds that {_text(own)}; a "
                f"majority of the members finds that {_text(verdict)}. {why} this one again, which "
                "then goes on as they do",
                own,
            )

    def _tell(self, key: Key, own: Fault) -> None:
        self._unsaid[key] = own
        self._new[key] = None
        self._say_at = 0.0

    def leader_changed(self) -> None:
        """Say at once what is not in the log yet: it may have been lost with the last leader."""
        self._say_at = 0.0

    def next_report(self, now: float) -> Group | None:
        """Return what is to go into the log now; it comes again until it is there."""
        if now < self.deadline():
            return None
        if not (self._unsaid or self._unsaved):
            cases = self.reports.cases
            self._unsaid = {key: cases[key].said[self.node_id] for key in self._open}
        self._new = self._new or dict.fromkeys(self._unsaid)
        keys = list(islice(self._new, FAULTS_MAX))
        for key in keys:
            del self._new[key]
        if not self._new:
            self._say_at = now + self.retry_s
        self._remind_at = now + REMIND * self.retry_s
        faults, unsaved = [self._unsaid[key] for key in keys], list(self._unsaved)
        return encode_findings(self.node_id, faults, unsaved[:FAULTS_MAX])

    def deadline(self) -> float:
        """When `next_report` has something to say."""
        if self._unsaid or self._unsaved:
            return self._say_at
        return self._remind_at if self._open else math.inf


def _agrees(said: Mapping[int, Fault], fault: Fault, quorums: Quorums) -> bool:
    """Whether a majority of each set of voters has found this."""
    return all(2 * sum(said.get(i) == fault for i in voters) > len(voters) for voters in quorums)


def _forget_oldest(table: dict[Key, Any], needed: Collection[Key] = ()) -> int:
    """Keep a table within its bound, but for what is needed; return the last entry of which
    something was forgotten.
    """
    last, count = 0, len(table) - len(needed) - KEYS_MAX
    if count > 0:
        for key in list(islice((one for one in table if one not in needed), count)):
            last = max(last, key[0])
            del table[key]
    return last


def _text(fault: Fault) -> str:
    return str(fault) if fault.error else f"nothing failed at entry {fault.index}"
