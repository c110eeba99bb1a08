"""Orders a replica's inputs and decides when it may stop, for the server and the simulator."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from folkmoot.core.errors import FolkmootError
from folkmoot.core.raft import Role
from folkmoot.core.replica.replica import Replica
from folkmoot.core.types import NodeId
from folkmoot.runtime.loggers import server as log
from folkmoot.server.housekeeper import StorageJobRunner


class MemberLoop:
    """Collects the inputs for the replica's next turn, which is one iteration of its loop.

    The driver (the server or the simulator) decides when to call `turn`.
    """

    def __init__(
        self, replica: Replica, job_runner: StorageJobRunner, receive: Callable[[float], None]
    ) -> None:
        """`receive(now)` passes the frames that other members have sent to the replica."""
        self.replica, self._job_runner, self._receive = replica, job_runner, receive
        self.synced: int | None = None
        """The number of the last write that became durable since the previous turn, or None."""
        self.link_changes: list[tuple[NodeId, Mapping[str, Any] | None]] = []
        """The link changes since the previous turn, as (node ID, details). The details come from
        the member's WELCOME if its link came up, and are None if the link went down.
        """
        self.stop_by: float | None = None
        """The deadline of a graceful stop, once the driver has requested one."""
        self._transfer_term = 0
        self._is_stopping = False

    def turn(self, now: float) -> None:
        """Deliver all pending inputs, and run one turn."""
        replica = self.replica
        if self.synced is not None:
            number, self.synced = self.synced, None
            replica.durable(number, now)
        if self._job_runner.done:
            self._job_runner.take_done()
            replica.timer.request()
        while self.link_changes:
            node_id, greeting = self.link_changes.pop(0)
            if greeting is None:
                replica.peer_down(node_id)
            else:
                replica.peer_up(node_id, greeting)
                replica.raft.peer_connected(node_id)
        self._receive(now)
        replica.turn(now)
        if self._is_stopping and not self._delays_stop():
            replica.due_at = now  # so that the driver asks `may_stop` again

    def durable(self, number: int, now: float) -> None:
        """Continue a turn whose writes the driver has synced inline."""
        self.replica.raft.durable(number, now)
        self.replica.settle(now)

    def begin_overdue_upkeep(self) -> None:
        """Request an overdue compaction, if this server is the only member and stores on disk.

        A compaction is overdue if earlier runs were killed before they could compact, or if files
        lack the current encryption key.

        Call this after the replay. The server has started once `awaits_upkeep` returns False.
        """
        if self._finishes_upkeep and self.replica.compacting.is_overdue:
            self._begin_upkeep()

    def awaits_upkeep(self) -> bool:
        """Return whether the server's startup or shutdown must still wait for a compaction."""
        if not self.replica.compacting.is_finishing:
            self._job_runner.is_hurried = False
        return self._job_runner.is_hurried

    @property
    def _finishes_upkeep(self) -> bool:
        """Whether this server's startup and shutdown wait for a compaction that is due.

        Only a sole member with persistent storage waits. It may be too short-lived to compact while
        it runs, and it can commit its whole log without waiting for other servers.
        """
        return self.replica.local.is_persistent and self.replica.local.is_alone

    def _begin_upkeep(self) -> None:
        self.replica.compacting.finish_due()
        self.replica.timer.request()
        self._job_runner.is_hurried = True

    def _delays_stop(self) -> bool:
        """Return whether a sole member is still compacting, or committing its term's first entry.

        Until that entry is committed, it cannot record the clocks that measure its next downtime.
        """
        raft = self.replica.raft
        is_new_leader = raft.role is Role.LEADER and not raft.is_leader_ready
        return self.awaits_upkeep() or (is_new_leader and raft.commit_index < raft.last_index)

    def may_stop(self, now: float) -> bool:
        """Return whether a requested stop can proceed.

        A sole member with persistent storage first finishes its work (see `_delays_stop`). Any
        other leader tries to transfer leadership. Neither waits beyond `stop_by`.
        """
        assert self.stop_by is not None, "no stop was requested"
        if self._finishes_upkeep and not self._is_stopping:
            self._is_stopping = True
            self._begin_upkeep()
        if self._is_stopping:
            return now >= self.stop_by or not self._delays_stop()
        raft = self.replica.raft
        if raft.role is not Role.LEADER or now >= self.stop_by:
            if 0 < self._transfer_term < raft.term:
                log.info("leadership was transferred: the new term is %d", raft.term)
            elif self._transfer_term:
                log.info("stopping without handing leadership over: no other member took over")
            return True
        try:
            raft.transfer_leadership(None, now)
        except FolkmootError as error:
            log.info("stopping without handing leadership over: %s", error)
            return True
        self._transfer_term = raft.term
        return False
