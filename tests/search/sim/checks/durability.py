"""Checks that state is durable before a message reveals it (Raft dissertation, §3.8)."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING

import attrs

from folkmoot.core.protocol.batch import Batch
from folkmoot.core.raft import (
    AppendReply,
    Configuration,
    Message,
    Ready,
    VoteReply,
    VoteRequest,
)
from folkmoot.core.raft.quorum import majority
from folkmoot.core.raft.trace import ConfigurationChanged
from folkmoot.core.state.multiplexer import Applied
from folkmoot.core.types import NodeId
from tests.search.sim.checks import Checker
from tests.search.sim.checks.ledger import Disk

if TYPE_CHECKING:
    from tests.search.sim.member import Member


@attrs.define(eq=False, slots=False)
class PersistBeforeSpeaking(Checker):
    rule = "§3.8: term and vote are durable before any message that reveals them leaves"

    def ready(self, member: Member, ready: Ready) -> None:
        disk = self.world.ledger.disks[member.name]
        for peer, message in ready.messages:
            fault = self._fault(member, disk, peer, message)
            if fault:
                self.fail(
                    f"server {member.name} says {message} to {peer}; "
                    f"on disk are term {disk.term}, vote {disk.voted_for}: {fault}"
                )

    @staticmethod
    def _fault(member: Member, disk: Disk, peer: NodeId, message: Message) -> str:
        if isinstance(message, VoteRequest):
            if message.pre:
                return "" if message.term == disk.term + 1 else "not the next term"
            own = (disk.term, disk.voted_for) == (message.term, member.node_id)
            return "" if own or disk.term > message.term else "the own vote"
        if message.term > disk.term:
            return "the term"
        if isinstance(message, VoteReply) and message.granted and not message.pre:
            given = (disk.term, disk.voted_for) == (message.election_term, peer)
            return "" if given or disk.term > message.election_term else "the vote"
        return ""


@attrs.define(eq=False, slots=False)
class AcknowledgedIsDurable(Checker):
    rule = "§3.8, B7: a follower acknowledges only what is durable on its disk at that moment"

    def ready(self, member: Member, ready: Ready) -> None:
        disk = self.world.ledger.disks[member.name]
        for _, message in ready.messages:
            if isinstance(message, AppendReply) and message.success:
                index = message.match_index
                if index > disk.durable_index:
                    self.fail(
                        f"server {member.name} acknowledges {index}, "
                        f"durable is {disk.durable_index}"
                    )


@attrs.define(eq=False, slots=False)
class AcknowledgedIsTheLeaders(Checker):
    rule = "§3.5: a follower acknowledges only entries that it has in common with its leader"

    def ready(self, member: Member, ready: Ready) -> None:
        for node_id, message in ready.messages:
            if not (isinstance(message, AppendReply) and message.success):
                continue
            leader, logs = self.world.leader(), self.world.ledger.logs
            if leader is None or (leader.node_id, leader.raft.term) != (node_id, message.term):
                continue  # a former leader's log may have changed since
            own, theirs, index = logs[member.name], logs[leader.name], message.match_index
            found, wanted = own.entries.get(index), theirs.entries.get(index)
            if index > max(own.start, theirs.start) and found != wanted:
                self.fail(f"server {member.name} acknowledges {found} at {index}, not {wanted}")


@attrs.define(eq=False, slots=False)
class BelievedIsDurable(Checker):
    rule = "B7: the log that consensus takes for durable is the one on the disk"

    def ready(self, member: Member, ready: Ready) -> None:
        index = member.raft.state.effects.durable_index
        if index <= ready.commit_index:
            # Skip committed indexes. A snapshot install may replace the log there, but it cannot
            # change committed entries.
            return
        ledger = self.world.ledger
        disk, entry = ledger.disks[member.name], ledger.logs[member.name].entries.get(index)
        if index > disk.durable_index or entry is None or entry != disk.book.entries.get(index):
            self.fail(
                f"server {member.name} takes {entry} at {index} for durable; the disk has "
                f"{disk.book.entries.get(index)} there, and is synced up to {disk.durable_index}"
            )


@attrs.define(eq=False, slots=False)
class TornTailsAreGone(Checker):
    rule = "F4: nothing is left of a torn tail, so no later record can join up with it"

    def booted(self, member: Member, batches: list[Batch]) -> None:
        store = member.disk.store
        if store.recovered.torn_tail is not None:
            last = store._log.segments[-1]
            left = store._log._files.read(last.name)[last.end :].rstrip(b"\0")
            if left:
                self.fail(f"server {member.name} has {len(left)} bytes behind its last record")


@attrs.define(eq=False, slots=False)
class CommittedIsDurable(Checker):
    rule = "§3.6, §4.3, B8: what is committed is durable on the disks of a majority of the voters"
    before: dict[str, Configuration] = attrs.field(factory=dict)
    """Each server's configuration at the end of its last turn."""
    passing: dict[str, list[ConfigurationChanged]] = attrs.field(factory=dict)
    """Each server's configuration changes in this turn. Within one turn, a leader may append a
    configuration, commit under it, and have it truncated.
    """

    def ready(self, member: Member, ready: Ready) -> None:
        changes = [one for one in ready.trace if type(one) is ConfigurationChanged]
        if changes:
            self.passing.setdefault(member.name, []).extend(changes)

    def turned(self, member: Member) -> None:
        self.before[member.name] = member.raft.configuration
        self.passing.pop(member.name, None)

    def committed(self, member: Member, index: int, entry: tuple[int, int]) -> None:
        holders = [
            int(name)
            for name, disk in self.world.ledger.disks.items()
            if disk.durable_index >= index and disk.book.entries.get(index) == entry
        ]
        present = member.raft.configuration
        deciding: list[Sequence[Collection[NodeId]]] = [present.quorums]
        if present.index > index:  # in one turn a leader may commit, and then begin a change
            deciding.append(self.before.get(member.name, present).quorums)
        deciding += [
            [voters for voters in (one.voters, one.outgoing) if voters]
            for one in self.passing.get(member.name, ())
            if one.index > present.index
        ]
        if not any(
            all(len({*voters} & {*holders}) >= majority(len(voters)) for voters in quorums)
            for quorums in deciding
        ):
            self.fail(
                f"server {member.name} takes {index} as committed; it is durable on {holders}"
            )


@attrs.define(eq=False, slots=False)
class AppliedIsDurable(Checker):
    rule = "B9: a server applies only what is durable on its own disk"

    def applied(self, member: Member, batch: Batch, applied: Applied) -> None:
        durable_index = self.world.ledger.disks[member.name].durable_index
        if batch.last_index > durable_index:
            self.fail(
                f"server {member.name} applied {batch.last_index}, durable is {durable_index}"
            )
