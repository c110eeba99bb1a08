"""One real `Raft` object with a disk, and the steps that it can take.

The clock stands still. A timer is instead a step that may be taken at any moment, so the search
covers every order of timeouts, but says nothing about leases or progress.
"""

from __future__ import annotations

import functools
import math
from array import array
from collections import deque
from collections.abc import Hashable, Iterable, Iterator
from contextlib import suppress
from typing import Any, NamedTuple

import attrs

from folkmoot.core.config import RaftConfig
from folkmoot.core.errors import Unavailable
from folkmoot.core.protocol.batch import Batch
from folkmoot.core.raft import (
    AppendReply,
    Configuration,
    HardState,
    LogPoint,
    LogView,
    Raft,
    ReadIndexReply,
    ReadIndexRequest,
    Ready,
    Role,
    decode_message,
    encode_message,
    message_type,
)
from tests.search.model.properties import Entries, Entry, View
from tests.search.model.scopes import Action, Scope
from tests.support.raft.disk import Disk, Snapshot
from tests.support.raft.network import command, voters
from tests.support.raft.notation import show

NOW = 0.0


class SentMessage(NamedTuple):
    """A Raft message in its wire format."""

    sender: int
    type_number: int
    body: bytes

    def __str__(self) -> str:
        """Include the fields that `show` omits, because a replay finds a message by this text."""
        message = decode_message(self.type_number, self.body)
        text = f"from {self.sender}: {show(message)}"
        if isinstance(message, AppendReply):
            return f"{text} prev={message.prev_index} last={message.last_index}"
        if isinstance(message, ReadIndexRequest | ReadIndexReply):
            return f"{text} id={message.question}"
        return text


class SentSnapshot(NamedTuple):
    """A whole snapshot. Its state is the list of the entries that it replaces."""

    entries: Entries
    configuration: bytes
    configuration_index: int

    def __str__(self) -> str:
        return f"a snapshot up to {len(self.entries)}/t{self.entries[-1].term}"


class Step(NamedTuple):
    server: int
    action: Action
    argument: Any = ""

    def __str__(self) -> str:
        return f"{self.server} {self.action} {self.argument}".rstrip()


@attrs.define
class Output:
    """The effects of one step outside its server."""

    deliveries: list[Step] = attrs.Factory(list)
    """For each message that was sent, the step in which it is received."""
    reads: tuple[tuple[int, int], ...] = ()
    """The number and read index of each read that was confirmed."""
    milestones: set[str] = attrs.Factory(set)


@attrs.frozen
class _FixedRandom:
    last_request_id: int

    def random(self) -> float:
        return 0.5

    def getrandbits(self, count: int) -> int:
        """Stand in for the random start of request IDs, which a restart must not reuse."""
        return self.last_request_id


class Server:
    def __init__(self, node_id: int, scope: Scope) -> None:
        self.node_id = node_id
        self.is_slow = node_id in scope.slow_disks
        self.config = RaftConfig(window_batches=scope.window)
        members = voters(*scope.voters) if node_id in scope.voters else Configuration()
        self.disk = Disk(HardState(), [], Snapshot(members))
        self.reads_started = 0
        self._start()
        self._normalize()

    def _start(self) -> None:
        disk = self.disk
        self.compacted: Entries = disk.snapshot.applied
        """The entries before the start of Raft's log."""
        self.raft = Raft(
            node_id=self.node_id,
            config=self.config,
            configuration=disk.snapshot.configuration,
            hard_state=disk.hard_state,
            log=LogView.recovered(disk.start.index, disk.start.term, disk.batches),
            committed_index=disk.snapshot.point.index,
            rng=_FixedRandom(self.reads_started),
            now=NOW,
        )
        self.raft.state.unix_ms = int  # returns 0 like the default, but can be pickled

    def view(self) -> View:
        raft = self.raft
        indexes = range(raft.log.first_index, raft.last_index + 1)
        return View(
            term=raft.term,
            is_leader=raft.role is Role.LEADER,
            log=self.compacted + _entries(map(raft.log.get, indexes)),
            stored=self.disk.snapshot.applied + _entries(self.disk.batches),
            commit_index=raft.commit_index,
            quorums=raft.configuration.quorums,
        )

    # -- steps ---------------------------------------------------------------------------------

    def own_steps(self, scope: Scope) -> list[Step]:
        """Return the steps that need no message, even if their budget has been used up."""
        return [Step(self.node_id, *one) for one in self._own_actions(scope)]

    def _own_actions(self, scope: Scope) -> Iterator[tuple]:
        raft = self.raft
        yield (Action.CRASH,)
        if self.disk.pending:
            yield (Action.SYNC,)
        if raft.state.applied_index > raft.log.start_index:
            yield (Action.COMPACT,)
        for number, reader in enumerate(scope.readers):
            if reader == self.node_id and raft.leader is not None:
                yield Action.READ, number
        if raft._leader is not None:
            yield from [(Action.STEP_DOWN,), (Action.WRITE,), (Action.HEARTBEAT,)]
            yield Action.CHANGE, scope.new_voters
            for peer in sorted(raft.configuration.voters - {self.node_id}):
                yield Action.TRANSFER, peer
            if raft._leader._transfer.target is not None:
                yield (Action.ABORT_TRANSFER,)
        elif (
            raft.term < len(scope.candidates)
            and self.node_id in scope.candidates[raft.term]
            and raft._election.deadline < math.inf
        ):
            yield (Action.TIME_OUT,)

    def take(self, step: Step) -> Output:
        """Give Raft one input, and then act as its driver until it has no more work."""
        self._input(step)
        raft, output = self.raft, Output()
        while ready := raft.ready():
            for peer, message in ready.messages:
                sent = SentMessage(self.node_id, message_type(message), encode_message(message))
                action = (
                    Action.RECEIVE_READ if type(message) is ReadIndexRequest else Action.RECEIVE
                )
                output.deliveries.append(Step(peer, action, sent))
            output.reads += tuple((read.token, read.index) for read in ready.reads)
            output.milestones.update(self._milestones(ready))
            raft.applied(ready.commit_index)
            self.disk.pending += ready.writes
            while self.disk.pending and not self.is_slow:
                self._sync()
        for peer in raft.followers_below_log():
            members = self.disk.snapshot.configuration
            snapshot = SentSnapshot(self.compacted, members.to_payload(), members.index)
            output.deliveries.append(Step(peer, Action.RECEIVE, snapshot))
        self._normalize()
        return output

    def _input(self, step: Step) -> None:
        raft = self.raft
        match step.action, step.argument:
            case _, SentMessage(sender, type_number, body):
                raft.step(sender, decode_message(type_number, body), NOW)
            case Action.RECEIVE, snapshot:
                self._install(snapshot)
            case Action.SYNC, _:
                self._sync()
            case Action.CRASH, _:
                self.disk.crash()
                self._start()
            case Action.COMPACT, _:
                self._compact()
            case Action.READ, number:
                self.reads_started += 1
                raft.read_index(number, NOW)
            case Action.WRITE | Action.TRANSFER | Action.CHANGE, _:
                with suppress(Unavailable):  # Raft refuses these during a transfer or a change
                    self._request(step)
            case _:
                self._fire_timer(step.action)

    def _request(self, step: Step) -> None:
        raft = self.raft
        if step.action is Action.WRITE:
            raft.propose([command(f"from {self.node_id}")], NOW)
        elif step.action is Action.TRANSFER:
            raft.transfer_leadership(step.argument, NOW)
        else:
            raft.change_members(voters(*step.argument), raft.configuration.index, NOW)

    def _fire_timer(self, action: Action) -> None:
        raft = self.raft
        if action is Action.STEP_DOWN:
            raft._become_follower(raft.term)
            return
        if action is Action.TIME_OUT:
            raft._election._deadline = NOW
        elif action is Action.HEARTBEAT:
            raft._leader._heartbeat_at = NOW
        else:
            raft._leader._transfer.deadline = NOW
        raft.tick(NOW)

    def _sync(self) -> None:
        number = self.disk.pending[0].number
        self.disk.finish(number)
        self.raft.durable(number, NOW)

    def _compact(self) -> None:
        index = self.raft.state.applied_index
        self.compacted = self.view().log[:index]
        point = _end_of(self.compacted)
        self.disk.snapshot = Snapshot(self.raft.configuration_at(index), point, self.compacted)
        self.raft.compact(index, NOW)
        self.disk.trim(point)

    def _install(self, sent: SentSnapshot) -> None:
        point = _end_of(sent.entries)
        if self.raft.may_install(point.index, point.term):
            members = Configuration.from_payload(sent.configuration, sent.configuration_index)
            self.compacted = sent.entries
            self.disk.staged.append(Snapshot(members, point, sent.entries))
            self.raft.install(point.index, point.term, point.log_time, members, NOW)

    def _milestones(self, ready: Ready) -> Iterator[str]:
        raft = self.raft
        if ready.advanced and raft.role is Role.LEADER:
            yield f"commit in term {raft.term}"
            if raft.committed_configuration.index and not raft.committed_configuration.is_joint:
                yield "completed change"
        if ready.reads:
            yield "read" if raft.role is Role.LEADER else "forwarded read"
        for write in ready.writes:
            if write.truncate_after is not None:
                yield "truncation"
            if write.install is not None:
                yield "install"

    def _normalize(self) -> None:
        """Erase differences that cannot affect safety, so that equivalent states compare equal."""
        election, effects = self.raft._election, self.raft.state.effects
        # Any amount of time may pass between two steps, so no waiting period is still running.
        election._heard_leader = election._no_votes_until = -math.inf
        election._deadline, election._yielded_at = NOW + 1, None
        self.raft._forwarded._backoff_until = None
        if self.raft.role in (Role.FOLLOWER, Role.LEADER):
            election._votes = {}  # the next campaign starts a new count
        # The network reorders and repeats messages anyway.
        held = {repr(one): one for one in effects._held}
        effects._held = [held[text] for text in sorted(held)]
        if not self.disk.pending:  # write numbers are only compared with each other
            effects._written = effects._term_write = effects._submitted = effects._durable = 0


def _entries(batches: Iterable[Batch]) -> Entries:
    return tuple(Entry(batch.term, batch.data) for batch in batches)


def _end_of(entries: Entries) -> LogPoint:
    return LogPoint(len(entries), entries[-1].term, 0)


_SCALARS = (int, float, type(None), str, bytes, frozenset)
_SEQUENCES = (list, tuple, deque, array)
_IGNORED_FIELDS = {
    *("_state", "_effects", "_handlers"),  # lead to objects that are visited anyway
    *("config", "rng", "unix_ms"),  # constant while the server runs
    "_last_append",  # overwritten before each use
    *("round_trip_s", "transferred_at"),  # reported by Raft, but not used
    "__weakref__",
}


def fingerprint(value: Any) -> Hashable:
    """Return a value's whole state. A field that is added to Raft is included automatically."""
    kind = type(value)
    if isinstance(value, _SCALARS):
        return value
    if kind is Batch:
        return value.data
    if kind is Configuration:
        return value.index, value.quorums, value.last_id  # the model varies nothing else
    if kind is dict:
        return tuple((key, fingerprint(value[key])) for key in sorted(value))
    if isinstance(value, _SEQUENCES):
        return tuple(map(fingerprint, value))
    names = _fields(kind, *getattr(value, "__dict__", ()))
    return kind, *[fingerprint(getattr(value, name)) for name in names]


@functools.cache
def _fields(kind: type, *attributes: str) -> list[str]:
    slots = [name for base in kind.__mro__ for name in getattr(base, "__slots__", ())]
    if not (slots or attributes):
        raise TypeError(f"the state of a {kind.__name__} is unknown: add it to fingerprint()")
    return sorted({*slots, *attributes} - _IGNORED_FIELDS)
