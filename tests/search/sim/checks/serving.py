"""Availability: soon after the last fault, the cluster commits and its clients are served.

Both checks count how often they reach a verdict. A campaign of many seeds fails if they rarely do,
because they would then pass without testing anything.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import attrs

from folkmoot.core.state.journal import REVOKED
from folkmoot.core.types import ConnectionState
from tests.search.sim.checks import Checker, Step
from tests.search.sim.trace import REFUSED_CLIENT, SLOW_SERVER

if TYPE_CHECKING:
    from tests.search.sim.client import SimClient
    from tests.search.sim.member import Member

DOUBT_S = 1.25
"""The longest that a client waits for a silent server, unless that server was recently slow."""
ATTEMPT_S = 0.5
"""The time that a reconnecting client is allowed for each unresponsive server, and for its pause
after it has tried all servers.
"""
REST_S = 1.0
"""The time allowed for normal work, such as opening sessions and reconnecting members."""
DELAY_MAX_S = 0.06
"""The largest added one-way delay under which clients must still be served. The product's timeouts
cover round trips of 120 ms, so a longer delay counts as an ongoing fault.
"""
PAUSE_MAX_S = 30.0
"""The longest documented pause of a client that a quota has refused a session."""
LAG_MAX = 20
DISTURBANCES = ("links broken", "connections silenced", "clock changes", "clients paused", "pauses")
COMMIT_S = 3.5


@attrs.define(eq=False, slots=False)
class CommitsSoon(Checker):
    rule = f"a majority that can open connections commits within {COMMIT_S} s of the last fault"

    def expect(self) -> None:
        """Require a new entry to commit within `COMMIT_S` from now.

        The caller must make clients write, and must inject no further fault.
        """
        last_index = max(member.raft.last_index for member in self.world.up)
        self.world.scheduler.after(COMMIT_S, self._judge, last_index)

    def _judge(self, last_index: int) -> None:
        self.world.trace.count("CommitsSoon applied")
        if self.world.checks.step_index <= last_index:
            self.fail(f"nothing was committed after entry {last_index}\n{self.world.state()}")


@attrs.define(eq=False, slots=False)
class ServedSoon(Checker):
    rule = "a client that reaches a server with a majority is served soon after the last fault"
    applied_at: float = 0.0
    """The last time at which conditions were good enough to require a client to be connected."""
    _state: Any = None
    _since: float = 0.0
    """The start of the current quiet period: when the faults or the leadership last changed, or the
    network was last too slow.
    """
    _clients: dict[SimClient, float] = attrs.field(factory=dict)
    _served_at: dict[SimClient, float] = attrs.field(factory=dict)
    _over_quota: set[SimClient] = attrs.field(factory=set)
    _refused: set[SimClient] = attrs.field(factory=set)
    _pauses: dict[SimClient, tuple[float, float]] = attrs.field(factory=dict)
    """Client -> the start and end of its latest pause after a refusal."""
    _servers: dict[SimClient, str] = attrs.field(factory=dict)
    """Client -> its server's address, if the client was connected at its last turn."""

    def step(self, step: Step) -> None:
        """Give each client whose session was revoked the full time to connect again."""
        revoked = {one.session_id for one in step.applied.ended if one.reason == REVOKED}
        for client in self.world.clients.values() if revoked else ():
            if client.session_id in revoked:
                self._clients[client] = self.world.scheduler.now

    def client_turned(self, client: SimClient) -> None:
        world, options = self.world, self.world.options
        self._note_pause(client)
        if not world.is_healing and (options.tail or options.datagrams or not options.uses_leases):
            # These runs delay or lose frames, or have large clock drift, throughout the fault
            # phase. Availability is required only after that phase.
            return
        now, leader = world.scheduler.now, world.leader()
        state = self._circumstances(leader)
        if state != self._state or world.network.added_delay_s > DELAY_MAX_S:
            self._state, self._since = state, now
        served, connector = client.core.state is ConnectionState.CONNECTED, client.core.connector
        if served:
            self._served_at[client] = now
            self._over_quota.discard(client)
            self._servers[client] = connector.address
        elif "disk is full" in connector.addresses.causes.get(self._servers.pop(client, ""), ""):
            # The client has just lost its server to a full disk, so restart its time limit.
            self._clients[client] = now
        elif any("quota of" in why for why in connector.addresses.causes.values()):
            # Remember the quota rejection, because resuming a session clears `causes`.
            self._over_quota.add(client)
        if served:
            self._allow_for_slow_server(client, now)
        limit_s = DOUBT_S + ATTEMPT_S * (options.nodes + 1) + REST_S
        quiet_s = now - max(self._since, self._clients.setdefault(client, now))
        if quiet_s < limit_s or leader is None or not leader.raft.is_leader_ready:
            return
        if client.is_stranded or self._is_quorum_hung(leader):
            return
        if client in self._over_quota:
            # Allow one more session timeout. The client exceeded its rate quota, or the session
            # from before its restart counts against its session quota until that one expires.
            waited_s = min(quiet_s, now - self._served_at.get(client, 0.0))
            overdue_s = waited_s - limit_s - options.session_timeout_s
            if overdue_s < 0:
                return
            # It may also finish a pause that began before it was overdue, and then connect.
            began_at, ends_at = self._pauses.get(client, (now, now))
            if began_at < now - overdue_s and now < ends_at + limit_s:
                world.trace.count(REFUSED_CLIENT)
                return
        if not any(self._serves(one, leader, client) for one in world.members.values()):
            return
        self.applied_at = now
        world.trace.count("ServedSoon applied")
        if not served:
            self.fail(
                f"{client.name} is {client.core.state.value} after {quiet_s:.2f} quiet seconds: "
                f"{client.core.connector.describe()}"
            )

    def paused_until(self) -> float:
        """Return when the latest pause of a client with unfinished calls ends or ended, or 0."""
        busy = [one for one in self.world.clients.values() if not one.application.is_idle]
        return max((self._pauses[one][1] for one in busy if one in self._pauses), default=0.0)

    def _note_pause(self, client: SimClient) -> None:
        refusal, true = client.core.connector.refusal, client.clock.true
        if refusal.error is not None:
            ends_at = min(refusal._ends_at, refusal._began_at + PAUSE_MAX_S)
            self._pauses[client] = true(refusal._began_at), true(ends_at)
            self._refused.add(client)
        elif client.core.bound and client in self._refused:
            # It has a session again. Its backlog can exceed a rate quota before it is CONNECTED.
            self._refused.remove(client)
            self._served_at[client] = self.world.scheduler.now

    def _allow_for_slow_server(self, client: SimClient, now: float) -> None:
        """Stop the client's clock while it tolerates twice its server's slowest recent reply."""
        failure_detector = client.core.connector.failure_detector
        if failure_detector.is_test_sent and failure_detector._late_answers:
            slowest_s = failure_detector._late_answers[0][1]
            if DOUBT_S < client.clock.now() - failure_detector._silent_since < 2 * slowest_s:
                self._clients[client] = max(self._clients.get(client, 0.0), now - DOUBT_S)
                self.world.trace.count(SLOW_SERVER)

    def _circumstances(self, leader: Member | None) -> Any:
        """Summarize the faults and the leadership.

        Whenever the summary changes, clients get the full time to connect again.
        """
        world = self.world
        index = 0 if leader is None else leader.multiplexer.index
        members = tuple(
            (one.life, one.is_up, one.is_paused, bool(one.disk.slow_s), self._lags(one, index))
            for one in world.members.values()
        )
        clients = tuple((one.name, one.is_paused) for one in world.clients.values())
        disturbances = tuple(world.trace.counts.get(name, 0) for name in DISTURBANCES)
        led = None if leader is None else (leader.raft.term, leader.raft.configuration.index)
        is_misled = world.strangers.present is not None
        return world.network.changes, is_misled, members, clients, disturbances, led

    def _is_quorum_hung(self, leader: Member) -> bool:
        """Whether no majority can store entries, because syncs hang."""
        hung = {one.raft.node_id for one in self.world.up if one.disk.is_hung}
        working = {one.raft.node_id for one in self.world.up} - hung
        quorums = leader.raft.configuration.quorums
        return any(voters & hung and 2 * len(voters & working) <= len(voters) for voters in quorums)

    @staticmethod
    def _lags(member: Member, index: int) -> bool:
        return member.is_up and member.multiplexer.index < index - LAG_MAX

    def _serves(self, member: Member, leader: Member, client: SimClient) -> bool:
        """Return whether `member` is healthy, current, and reaches both the client and leader."""
        if not member.is_up or member.is_paused or member.disk.slow_s:
            return False
        if self._lags(member, leader.multiplexer.index):
            return False
        names = [(client.name, member.name)]
        if member is not leader:
            names.append((member.name, leader.name))
        is_open = self.world.network.is_open
        return all(is_open(one, other) and is_open(other, one) for one, other in names)
