"""Runs a frame of commands as it arrives, on an idle server without other members.

Pure: no I/O, no clock, no randomness.

The commands take the same steps as in a turn: admission, Raft, the disk, the state and the output.
They skip the queues between those steps, which have nothing to order or to retry while no other
command is on its way. If a step cannot finish at once, the commands join its queue after all.
"""

from __future__ import annotations

import math
from collections.abc import Callable

from folkmoot.core.errors import FolkmootError
from folkmoot.core.protocol.batch import Group
from folkmoot.core.replica.local_member import LocalMember
from folkmoot.core.replica.maintenance_timer import MaintenanceTimer
from folkmoot.core.replica.ports import StoragePort
from folkmoot.core.replica.routing import Router
from folkmoot.core.replica.serving.backlog import TURN_S
from folkmoot.core.replica.serving.command_gate import CommandGate
from folkmoot.core.replica.serving.connection import ClientConnection
from folkmoot.core.replica.serving.connection_table import ConnectionTable
from folkmoot.core.replica.serving.output import ClientOutput
from folkmoot.core.replica.serving.read_queue import ReadQueue
from folkmoot.core.replica.timings import DELAY_MIN_S, Delay, Timings

CONTENDED_S = 0.005
"""A frame that follows another client's within this time waits for a turn, in which the commands of
several clients share one batch and one sync.
"""


class InstantWrites:
    """Runs single frames of commands on arrival, between main loop iterations (turns).

    - A command never overtakes one that this server received earlier.
    - Afterwards, each accepted command is either applied or outstanding.
    - After TURN_S of work one frame is declined, so that a flood of them cannot postpone turns.
    """

    def __init__(
        self,
        local: LocalMember,
        table: ConnectionTable,
        gate: CommandGate,
        router: Router,
        storage: StoragePort,
        apply: Callable[[int, float], None],
        answers: ClientOutput,
        reads: ReadQueue,
        timer: MaintenanceTimer,
        timings: Timings,
    ) -> None:
        self._member, self._raft, self._clock = local, local.raft, local.clock
        self._table = table
        self._gate = gate
        self._router, self._outstanding, self._counts = router, router.outstanding, router.counts
        self._storage = storage
        self._apply = apply
        self._answers = answers
        self._reads = reads
        self._timer = timer
        self._timings = timings
        self._sender = 0
        """The session that sent the latest frame of commands."""
        self._arrived_at = -math.inf
        self._busy_s = 0.0

    def accepts(self, connection: ClientConnection) -> bool:
        """Note the arrival of a frame of commands, and return whether to pass it to `run`."""
        if len(self._raft.state.configuration.members) != 1:
            return False
        before, self._arrived_at = self._arrived_at, (now := self._clock())
        if connection.session_id != self._sender:
            self._sender = connection.session_id
            if now < before + CONTENDED_S:
                return False
        if self._busy_s >= TURN_S:
            self._busy_s = 0.0
            return False
        return (
            now < self._timer.poll_at
            and connection.greeted
            and not self._reads.count
            and self._router.is_idle()
        )

    def run(self, connection: ClientConnection, body: bytes) -> bool:
        """Handle the COMMANDS frame that was just accepted, and return whether a turn must follow.

        Raises the errors of a turn, after which the server must stop.
        """
        began, due_at = self._arrived_at, self._timer.due_at
        try:
            group = self._gate.admit(connection, body, began)
        except FolkmootError as error:
            self._table.refuse(connection, error)
            return True
        if group is None or not self._execute(self._sender, group, began):
            return True
        self._answers.turn()
        took_s = self._clock() - began
        self._busy_s += took_s
        self._counts.busy_s += took_s
        return self._timer.due_at < due_at or self._answers.is_behind

    def _execute(self, session_id: int, group: Group, began: float) -> bool:
        """Log and apply a group. Return False if it has left work for a turn."""
        raft, state = self._raft, self._member.multiplexer
        if not self._router.propose([group], began):
            self._outstanding.add_commands(session_id, group, began)
            return False
        if (number := self._storage.write_at_once(raft.take_writes())) is not None:
            if (now := self._clock()) - began >= DELAY_MIN_S:
                self._timings.delayed(Delay.DISK, began, now)
            raft.durable(number, now)
            self._apply(raft.state.commit_index, now)
        if state.index < raft.state.log.last_index:  # it waits for the disk, or for a snapshot
            self._router.add_proposed(session_id, group, began)
            return False
        session = state.sessions.get(session_id)
        if session is None or session.ended:
            return False
        commands = self._outstanding.sessions[session_id]
        if session.sequence < commands.next_sequence + group.count - 1:  # some were deferred
            self._outstanding.add_commands(session_id, group, began)
            return False
        commands.next_sequence += group.count
        self._timings.written(session_id, group.count, began, self._clock())
        return True
