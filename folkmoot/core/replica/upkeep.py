"""Upkeep: everything that a server does besides passing operations on.

Pure: no I/O, no clock, no randomness. Driven by `core/replica/replica.py`, in whose turn it has two
places: before the turn's messages and writes are made, and after.

AN ORDINARY TURN COSTS NOTHING HERE. Members, room on the disk, compaction, snapshots, machines that
failed and sessions that expire: each part says when it is due, and none is asked before the
earliest of those times. What is rare and may give them something to do (another leader, a session
that opens or ends, an answer of the disk's thread, any frame but commands, reads and what consensus
sends all the time) calls `look`, and the next turn asks them all.

    ordinary:  turn | turn | turn | turn | turn            nobody is asked
                                      ^ due_at, or look()
    and then:                         turn, with upkeep    all are asked, and say when they are due
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from folkmoot.core.raft import Configuration, Role
from folkmoot.core.replica.member_frames import encode_shortage
from folkmoot.core.snapshot.jobs import Sweep
from folkmoot.core.snapshot.trace import SnapshotTaken
from folkmoot.core.state.fault_votes import SETTLED_MS

if TYPE_CHECKING:
    from folkmoot.core.replica.replica import Replica
    from folkmoot.core.state.multiplexer import Applied, Multiplexer


class Upkeep:
    """The rare work of one server.

    - No part is due before `due_at`, unless `look` was called since.
    """

    def __init__(self, replica: Replica) -> None:
        self.due_at = -math.inf
        """When the next turn has to come, even if nothing arrives."""
        self.look_at = -math.inf
        """From when on a turn asks all parts: earlier, while one waits for what any turn may bring.
        """
        self.is_installing = False
        """The log is given up for a snapshot: what of it was not applied yet never will be."""
        self.awaits_office = False
        """This server leads, and may not propose yet."""
        self.awaits_deadline = False
        """`due_at` leaves the machines' deadlines out, as an entry in the log will fire the first.
        An earlier entry may take that one away, and then nothing fires: look after each batch.
        """
        self.is_compacting = False
        """A compaction is due, or begun: it may need something between two batches."""
        self._replica = replica
        self._was_called = False
        """`look` was called since this turn asked the parts that come first in it."""
        self._followed: Configuration | None = None
        """The members to whom there are links."""
        self._members_due = -math.inf
        """When to see to them again."""
        self._is_waiting = True
        """For the cluster to begin, a membership change to commit, or a sole member to start."""
        self._begun_with = replica.raft.last_index
        """The last entry that the log had at the start."""

    def look(self) -> None:
        """Something rare has happened: ask all parts in the next turn. In a turn that is enough to
        have it at once; between two, wake the loop as well.
        """
        self.due_at = self.look_at = -math.inf
        self._was_called = True

    def by(self, at: float) -> None:
        """Ask all parts by then."""
        if at < self.due_at:
            self.due_at = at
            self.look_at = min(self.look_at, at)

    # the two places in a turn

    def before(self, now: float) -> None:
        """Do what may lead to messages and writes."""
        self._was_called = False
        replica = self._replica
        raft, outstanding = replica.raft, replica.outstanding
        if outstanding.held:
            replica.clients.gate.look_at_held(now)
        if replica.reserves.wants_look(now):
            self._look_at_reserves(now)
        replica.gatekeeper.review()
        raft.tick(now)
        is_changed = self._is_waiting or raft.configuration is not self._followed
        if is_changed or now >= self._members_due:
            self._see_to_members(now)
        if not replica.findings.is_quiet and self._may_tell_findings:
            found = replica.findings.say(now)
            if found is not None:
                outstanding.add_findings(found)

    def after(self, now: float) -> None:
        """Do the rest, and find out when any of it is due again."""
        replica = self._replica
        raft, snapshots = replica.raft, replica.snapshots
        if raft.role is Role.LEADER and replica.reserves.must_tell(raft.term):
            self._tell_shortage()
        is_exchanging = not snapshots.is_idle
        if is_exchanging:
            snapshots.turn(replica.multiplexer, now)
            state = snapshots.install.take(replica.applicable)
            if state is not None:
                self._go_over(state)
        self._compact(now)
        self.is_compacting = replica.compacting.is_due or replica.compacting.is_slicing
        self.is_installing = is_exchanging and snapshots.install.is_writing
        self.due_at = now if self._was_called else self._deadline(now, is_exchanging=is_exchanging)
        self.awaits_office = raft.role is Role.LEADER and not raft.is_leader_ready
        self.awaits_deadline = replica.router.is_deadline_in_log
        self.look_at = -math.inf if is_exchanging or self._waits else self.due_at

    @property
    def _waits(self) -> bool:
        """Whether a part waits for what any turn may bring."""
        replica = self._replica
        return (
            bool(replica.outstanding.held)
            or not replica.findings.is_quiet
            or replica.reserves.shortage is not None
            or self._is_waiting
            or self.awaits_office
            or replica.router.is_ending_sessions
        )

    def _deadline(self, now: float, *, is_exchanging: bool) -> float:
        replica = self._replica
        compacting, snapshots = replica.compacting, replica.snapshots
        if compacting.is_slicing or (is_exchanging and snapshots.is_busy):
            return now
        due = min(replica.raft.deadline(), replica.standing.deadline())
        if replica.raft.role is not Role.LEADER:
            due = min(due, self._members_due)
        retry_at = replica.outstanding.retry_at()
        if retry_at is not None:
            due = min(due, retry_at)
        if not replica.findings.is_quiet and self._may_tell_findings:
            due = min(due, max(replica.findings.deadline(), now))
        if is_exchanging:
            due = min(due, snapshots.deadline(now))
        due = min(due, compacting.deadline(now), replica.reserves.deadline())
        return min(due, replica.router.deadline(now))

    # members

    def _see_to_members(self, now: float) -> None:
        """Go on with founding the cluster, or follow its members: they have changed."""
        replica = self._replica
        raft, standing, node_id = replica.raft, replica.standing, replica.node_id
        present = raft.configuration
        if present is not self._followed or self._is_waiting:
            replica.member_types.follow(node_id, present, raft.committed_configuration)
        if present is not self._followed:
            self._followed = present
            replica.peers.follow(present)
            if not present.is_joint:
                replica.clients.members_changed()
        standing.turn(now)
        replica.member_changes.turn(now)
        is_committed = present.index <= raft.commit_index
        if present.has_left(node_id) and is_committed and raft.role is not Role.LEADER:
            standing.has_left(present)
        # An embedded server is upgraded with its program, whose first command may need a new level.
        is_starting = len(present.members) == 1 and replica.multiplexer.index <= self._begun_with
        self._is_waiting = standing.founding is not None or not is_committed or is_starting
        # A leader is called at each heartbeat anyway, and no turn is to be due just beside that.
        timing, leads = replica.config.raft, raft.role is Role.LEADER
        self._members_due = now + (timing.heartbeat_s / 2 if leads else timing.election_timeout_s)

    # room on the disk and in memory

    def _look_at_reserves(self, now: float) -> None:
        replica = self._replica
        # Answers and events that clients leave unacknowledged are in each snapshot, and the log may
        # grow by as much until the next: that room is spoken for.
        kept_bytes = replica.multiplexer.sessions.kept.size_bytes
        free_bytes = max(replica.storage.free_bytes() - 2 * kept_bytes, 0)
        disk, memory_bytes = replica.reserves.disk, replica.free_memory()
        disk.reserve_bytes = replica.compacting.keep_room(free_bytes)
        coming = replica.raft.last_index - replica.multiplexer.index
        for changed in replica.reserves.looked(free_bytes, now, memory_bytes, coming):
            replica.trace(changed)
        if warning := replica.reserves.warning(replica.config.storage.log_room_bytes):
            replica.trace(warning)
        if disk.shortage is not None:
            replica.snapshots.receiver.make_room()

    def _tell_shortage(self) -> None:
        """Tell the other members what the leader, this server, is short of."""
        replica = self._replica
        frame = encode_shortage(replica.raft.term, replica.reserves.shortage)
        for node_id in sorted(replica.raft.configuration.members):
            if node_id != replica.node_id:
                replica.post(node_id, frame)

    # machines that failed

    def compare(self, applied: Applied) -> None:
        """Tell of machines that failed, and compare it with what the other members found."""
        replica = self._replica
        for failed in applied.failed:
            replica.trace(failed)
        multiplexer = replica.multiplexer
        quorums = replica.raft.configuration_at(multiplexer.index).quorums
        replica.findings.applied(applied, multiplexer.directory.resources, quorums)
        self._hold_compaction()
        self.look()

    def is_unsettled(self, now: float) -> bool:
        """Whether this leader may know less of old entries than SETTLED_MS promises, or have told
        less.
        """
        replica = self._replica
        raft, index = replica.raft, replica.multiplexer.index
        log = raft.state.log
        return not replica.findings.is_quiet or (
            index < log.last_index
            and raft.leader_time(now) - log.log_time_at(index + 1) >= SETTLED_MS
        )

    @property
    def _may_tell_findings(self) -> bool:
        """Not before all is applied that the log had at the start: it may have told them there."""
        raft = self._replica.raft
        told = min(self._begun_with, raft.last_index)
        return raft.leader is not None and self._replica.multiplexer.index >= told

    def _hold_compaction(self) -> None:
        replica = self._replica
        is_disk_low = replica.reserves.disk.shortage is not None
        replica.compacting.is_held = replica.findings.forbids_freeze(is_disk_low=is_disk_low)

    # compaction and snapshots

    def _compact(self, now: float) -> None:
        """Take a step towards the next compaction, and give log up that is not needed."""
        replica = self._replica
        compacting = replica.compacting
        if not replica.findings.is_quiet:
            self._hold_compaction()
        if compacting.is_due:
            compacting.look()
        if compacting.is_slicing:
            for failed in compacting.slice():
                replica.findings.could_not_save(failed.resource_id)
                replica.trace(failed)
        shortage = replica.reserves.disk.shortage
        if shortage is not None or compacting.wants_tick(now):
            compacting.tick(now, low=shortage, sending=replica.snapshots.sender.oldest)

    def _go_over(self, state: Multiplexer) -> None:
        """Serve from a state that another server's snapshot brought.

        It is ahead of what was told to clients here by steps that were never taken here, so they
        are sent away: their sessions are in it, and resume here or elsewhere.
        """
        replica = self._replica
        for connection in list(replica.clients.connections):
            connection.link.close("this server has fallen behind and went over to a newer state")
            replica.clients.closed(connection)
        replica.multiplexer = replica.router.multiplexer = state
        replica.compacting.replaced(state)
        replica.findings.begin_from(state.index)
        self._hold_compaction()
        replica.raft.applied(state.index)
        # The files of the snapshot that it replaced.
        replica.storage.post(Sweep(), lambda _: None)
        replica.trace(SnapshotTaken(state.index))
