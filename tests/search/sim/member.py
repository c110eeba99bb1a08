"""A simulated server: its clock and disk and, while it is up, the product's `MemberLoop`.

A turn is one iteration of that loop, scheduled when input arrives or a timer is due. It sends its
messages, and then the disk writes and syncs. A crash can strike between any two of these steps.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any, cast

import attrs

from folkmoot.core.config import NodeConfig
from folkmoot.core.errors import ConfigError, Overloaded, ReplayMismatch, StorageError
from folkmoot.core.protocol.frame import Frame, FrameReader
from folkmoot.core.protocol.identity import Identity
from folkmoot.core.raft import Configuration
from folkmoot.core.raft.membership import MemberInfo
from folkmoot.core.replica.maintenance.state_comparison import StatesDiffer
from folkmoot.core.replica.membership.founding import new_identity
from folkmoot.core.replica.replica import Replica
from folkmoot.core.replica.serving.connection import ClientConnection
from folkmoot.core.snapshot.compaction_states import Phase
from folkmoot.core.snapshot.trace import SnapshotDiscarded, SnapshotOvertaken, SnapshotTaken
from folkmoot.core.state.machine import Registry
from folkmoot.core.state.machine_faults import KnownFault, MachineFault, NotSaved, ResourceFailed
from folkmoot.core.state.machine_faults.votes import Reports
from folkmoot.core.state.multiplexer import Multiplexer
from folkmoot.core.types import NodeId
from folkmoot.server.applied_log import AppliedLog
from folkmoot.server.lost_entries import find_lost_entries
from folkmoot.server.member_loop import MemberLoop
from folkmoot.server.startup import Environment, build_replica
from tests.search.sim.checks import Checks, Violation
from tests.search.sim.disk import Crashed, SimDisk
from tests.search.sim.fragile import Fragile, mend, mended
from tests.search.sim.links import Connection, ServerLink
from tests.search.sim.peer_link import PeerLink
from tests.search.sim.scheduler import Clock, Timer, end_of
from tests.search.sim.typos import start_with_a_typo
from tests.search.sim.watched import WatchedMultiplexer, WatchedRaft
from tests.support.core.known import known_by
from tests.support.storage.faulty_files import PowerCut

if TYPE_CHECKING:
    from tests.search.sim.simulation import Simulation

CLUSTER_ID = b"simulated clust."
"""The cluster ID in runs that skip bootstrapping."""
FRAME_BYTES_MAX = 64 << 20
STOP_TIMEOUT_S = 2.0


class Member:
    """One server, across all its restarts."""

    def __init__(self, world: Simulation, node_id: NodeId, clock: Clock) -> None:
        self.world = world
        self.node_id = node_id
        self.name = str(int(node_id))
        self.clock = clock
        self.checks = world.checks
        self.disk = SimDisk(self, world.random(f"disk {node_id}"))
        self.links: dict[NodeId, PeerLink] = {}
        self.free_memory: int | None = None
        """The free memory in bytes that the host reports, or None if it reports no figure."""
        self.life = 0
        """The number of starts so far. Callbacks compare it to detect a restart."""
        self.boots = 0
        """The number of power cuts, from which the host's boot ID is derived. Counted only if
        `options.lease_rate` is nonzero.
        """
        self.jumped_s = 0.0
        """The total time by which reboots have advanced this server's clock."""
        self.wall_offset_s = 1.7e9
        self.is_up = False
        self.is_paused, self._paused_at = False, 0.0
        self.after_pause: list[Callable[[], None]] = []
        self.strike = ""
        """The name of the point at which the server will crash next, or "". See `strikes`."""
        self.is_gone = False
        """Whether the server is retired, and will never start again."""
        self.has_new_release = False
        """Whether the next start runs the new release. See `releases.py`."""
        self._runs_old_release = False
        self.away_until = 0.0
        """The server does not restart before this time, unless the run's fault phase has ended."""
        self.config: NodeConfig
        self.identity: Identity | None = None
        """The initial identity of the data directory, or None for an initial member."""
        self.met_at: dict[NodeId, str] = {}
        """The peer addresses that other members announced in their handshakes."""
        self.replica: Replica
        self.loop: MemberLoop
        self.raft: WatchedRaft
        self._rng = world.random(f"member {node_id}")
        self._timer = Timer(world.scheduler, self._on_timer)
        self._reader = FrameReader(FRAME_BYTES_MAX)
        self._is_turning = False
        self._now = 0.0
        self._connections: dict[Connection, tuple[ClientConnection, ServerLink, FrameReader]] = {}
        self._clear()

    def _clear(self) -> None:
        self._peer_inbox: list[tuple[NodeId, list[Frame]]] = []
        self._sent = False
        self._connections.clear()
        self.after_pause.clear()

    # -- lifecycle -----------------------------------------------------------------------------

    def configure(self, **where: Any) -> None:
        """Build the configuration. `where` gives the server's addresses or the initial members."""
        options = self.world.options
        self.config = NodeConfig(
            node_id=self.node_id,
            **where,
            raft=options.raft(),
            limits=options.limits(),
            storage=options.storage(self.node_id),
        )

    @property
    def info(self) -> MemberInfo:
        """This server's record for a Raft configuration."""
        own = self.config.member()
        return MemberInfo(own.peer_address, own.client_address)

    @property
    def multiplexer(self) -> Multiplexer:
        """The replicated state, which another server's snapshot may replace."""
        return self.replica.multiplexer

    @property
    def is_at_rest(self) -> bool:
        """Whether no compaction, snapshot transfer or log trim is running or due."""
        compacting, snapshots = self.replica.compacting, self.replica.snapshots
        is_compacting = compacting.phase is not Phase.IDLE
        is_wanted = compacting._requested_index > compacting.index
        is_exchanging = snapshots.receiver.table is not None or not snapshots.sender.is_idle
        config, store = self.config.storage, self.disk.store
        needed = self.raft.reachable_match(self.local_now())
        keep_max = max(config.log_keep_bytes, config.log_keep_bytes_max)
        target = store.trim_target(config.log_keep_bytes, keep_max, needed)
        is_busy = is_compacting or is_wanted or is_exchanging or target is not None
        return self.disk.housekeeping.is_idle and not is_busy

    def connect_to(self, target: Member) -> None:
        """Keep a link to another member from now on."""
        self.links[target.node_id] = link = PeerLink(self.world.network, self, target)
        if self.is_up:
            link.open()

    @property
    def is_stranger(self) -> bool:
        """Whether this server wrongly believes that it is a member. See `strangers.py`."""
        return self.checks is not self.world.checks

    def become_stranger(self, kind: str) -> None:
        """Mark this server as a non-member, and exempt it from all checkers."""
        self.name = kind
        self.checks = Checks(self.world, [])

    def move_to(self, peer_address: str, client_address: str) -> None:
        """Use these addresses from the next start on."""
        where: dict[str, Any] = {"peer_address": peer_address, "client_address": client_address}
        if self.config.members:
            own = attrs.evolve(self.config.member(), **where)
            others = [one for one in self.config.members if one.node_id != self.node_id]
            where = {"members": (own, *others)}
        self.world.left(self)
        self.configure(**where)
        self.world.arrived(self)

    def is_known_to(self, other: Member) -> bool:
        """Return False if `other`'s Raft configuration has an outdated address for this server."""
        known = other.raft.configuration.members.get(self.node_id)
        return known is None or known.peer_address == self.config.member().peer_address

    def finds(self, other: Member) -> bool:
        """Return whether this server knows `other`'s current peer address.

        Always True unless `options.greets` is set, because servers move only in those runs.
        """
        if not self.world.options.greets:
            return True
        places = {one.peer_address for one in self.raft.configuration.members.values()}
        places |= {
            one.peer_address for one in self.config.members if one is not self.config.member()
        }
        places.add(self.met_at.get(other.node_id, ""))
        return other.config.member().peer_address in places

    def start(self) -> None:
        """Recover from the disk, and run."""
        if self.is_up or self.is_gone:
            return
        if self.world.scheduler.now < self.away_until and not self.world.is_healing:
            self.world.scheduler.at(self.away_until, self.start)
            return
        identity = self.identity or self._new_identity()
        if not self.disk.open(self.config.storage, identity):
            self.world.crashed(self)
            return
        self.life += 1
        self._runs_old_release = bool(self.world.options.upgrade_rate) and not self.has_new_release
        try:
            self._recover()
        except (ConfigError, MachineFault) as error:
            self._replace_old_release(error)
            self.disk.files.kill()
            self.world.crashed(self)
        else:
            self._begin_to_run()

    def install_release(self, *, is_new: bool) -> None:
        """Select the release that the next start runs."""
        self.has_new_release = is_new
        self.world.trace.add("upgrade" if is_new else "rollback", self.name)
        self.world.trace.count("upgrades" if is_new else "rollbacks")

    def _replace_old_release(self, error: Exception) -> None:
        """Install the new release after the old one has rejected the log, as an operator would.

        If the server is not running the old release, `error` is unexpected, and is raised.
        """
        if not self._runs_old_release:
            raise error
        self.world.trace.add("too old", self.name, str(error))
        self.world.trace.count("old releases that refused the log")
        self.install_release(is_new=True)

    def _recover(self) -> None:
        self._now = self.clock.now()
        registry, reports, leases = self._registry(), Reports(), self.world.options.lease_rate > 0
        environment = Environment(
            storage=self.disk,
            peers=self,
            clock=self.local_now,
            new_raft=self._new_raft,
            trace=self._on_trace,
            state_type=WatchedMultiplexer,
            is_persistent=bool(self.world.options.replay_s),
            new_reports=lambda: reports,
            unix_ms=lambda: int(1000 * (self.clock.now() + self.wall_offset_s)) if leases else 0,
            boot_id=f"{self.name}.{self.boots}".encode().ljust(16) if leases else b"",
            memory_gauge=lambda _: lambda: self.free_memory,
        )
        self.replica = end_of(build_replica(self.disk.store, self.config, registry, environment))
        self.loop = MemberLoop(self.replica, self.disk.housekeeping, self._receive)
        self.raft.member = cast("WatchedMultiplexer", self.multiplexer).member = self
        self.raft.state.effects.traces_commits = True
        if registry.machines[Fragile.type_name] is not Fragile:
            mend(registry, reports, self.disk.store.compaction.index, self.world.faults)

    def _new_raft(self, **recovered: Any) -> WatchedRaft:
        self.raft = WatchedRaft(**recovered, rng=random.Random(self._rng.random()))
        return self.raft

    def _begin_to_run(self) -> None:
        self.is_up, self.is_paused, self.strike = True, False, ""
        self._clear()
        trace, store = self.world.trace, self.disk.store
        where = store.start.index, store.compaction.index, store.last_index
        trace.add("start", self.name, self.life, store.hard_state.term, *where)
        if self.life > 1:
            trace.count("restarts")
        if self.multiplexer.index:
            trace.count("restarts from a snapshot")
            self._count_restored()
        self.checks.booted(self, list(store.batches(store.start.index + 1)))
        if lost := find_lost_entries(store):
            raise Violation(f"AppliedStays: {lost.describe(f'server {self.name}')}")
        self._applied_log = AppliedLog(self.replica, store)
        if self.world.options.replays_first:
            with self._crashing_on_errors():
                end_of(self._applied_log.replay())
                if differences := self.replica.report.replay_differences():
                    raise Violation(f"AppliedStays: server {self.name} replays to {differences}")
        if self.is_up:
            for link in self.links.values():
                link.open()
            self.wake()

    @contextmanager
    def _crashing_on_errors(self) -> Iterator[None]:
        try:
            yield
        except ReplayMismatch as error:
            raise Violation(f"AppliedStays: server {self.name} is refused: {error}") from error
        except (PowerCut, StorageError) as error:  # raised while recording the applied index
            self.disk.failed(error)
        except (ConfigError, MachineFault) as error:
            self._replace_old_release(error)
            self.crash(power_cut=False)

    def _new_identity(self) -> Identity:
        directory_id = b"directory%7d" % self.node_id
        registry = self.world.registry
        # Record the names of the state machines' operations only in upgrade runs, because that list
        # is larger than the whole log of many runs.
        calls = known_by(registry)[1] if self.world.options.upgrade_rate else {}
        new = new_identity(self.config, directory_id, registry.levels, calls)
        if self.world.options.greets:
            return new
        return attrs.evolve(new, cluster_id=CLUSTER_ID, is_founded=True)

    @property
    def release(self) -> Registry:
        """The state machines of the installed release."""
        return self.world.newest_registry if self.has_new_release else self.world.registry

    def _registry(self) -> Registry:
        """Return the state machines for this start, sometimes with a bug fix for `Fragile`."""
        world, mending, registry = self.world, self.world.options.mending, self.release
        if not mending or not world.faults or self._rng.random() >= mending:
            return registry
        world.trace.count("machines mended")
        return mended(registry)

    def _on_trace(self, event: Any) -> None:
        if isinstance(event, SnapshotTaken):
            self.world.trace.add("snapshot taken", self.name, event.index)
            self.world.trace.count("snapshots installed")
            self._count_restored()
            self.checks.went_over(self)
        elif isinstance(event, StatesDiffer):
            raise Violation(f"server {self.name} raises the alarm: {event}")
        elif isinstance(event, SnapshotOvertaken):
            self.world.trace.count("transfers overtaken by the log")
        elif isinstance(event, SnapshotDiscarded):
            self.world.trace.add("snapshot discarded", self.name, event.why)
            self.world.trace.count("received snapshots damaged")
        elif isinstance(event, ResourceFailed):
            self.world.trace.add("broken", self.name, str(event.fault))
            self.world.trace.count("resources broken", event.fault.index not in self.world.faults)
            self.world.trace.count("known faults heeded", isinstance(event.cause, KnownFault))
            self.world.faults.add(event.fault.index)
        elif isinstance(event, NotSaved):
            self.world.trace.count("machines not saved")

    def _count_restored(self) -> None:
        """Update the coverage counters for rare features of a restored state."""
        count, sessions = self.world.trace.count, list(self.multiplexer.sessions)
        count("sessions restored with events", sum(bool(one.events.count) for one in sessions))
        count("sessions restored with answers", sum(bool(one.results) for one in sessions))
        count("policies restored", self.multiplexer.sessions.policy.is_active)
        if self.multiplexer.sessions.leases:
            count("leases restored")
        count("deadlines restored", int(self.multiplexer.next_deadline() is not None))

    def crash(self, *, power_cut: bool) -> None:
        """Kill the server immediately. A power cut may also lose unsynced writes."""
        if not self.is_up:
            return
        trace = self.world.trace
        trace.add("crash", self.name, "power cut" if power_cut else "kill", self.strike)
        trace.count("crashes")
        trace.count("power cuts" if power_cut else "kills")
        is_compacting = self.disk.housekeeping.compaction is not None
        trace.count("crashes inside a compaction", int(is_compacting))
        self._die(tells=not power_cut)
        if power_cut:
            self.disk.files.crash(self.disk.rng)
            self._reboot()
        else:
            self.disk.files.kill()
        self.world.crashed(self)

    def _reboot(self) -> None:
        """In runs with leases, change the boot ID and advance the clock by a random amount."""
        if self.world.options.lease_rate:
            self.boots += 1
            jump_s = self._rng.uniform(1.0, 1000.0)
            self.jumped_s += jump_s
            self.clock = Clock(self.world.scheduler, self.clock.rate, self.clock.now() + jump_s)

    def retire(self) -> None:
        """Crash the server, and never restart it."""
        self.is_gone = True
        self.crash(power_cut=True)

    def _die(self, *, tells: bool) -> None:
        self.is_up = False
        receiving = self.replica.snapshots.receiver.table is not None
        self.world.trace.count("transfers interrupted", int(receiving))
        self.checks.died(self)
        connections = list(self._connections)
        self._clear()
        for link in self.links.values():
            link.breaks()
        for connection in connections:
            connection.server_died()
        if tells:
            for link in self.links.values():
                back = link.target.links.get(self.node_id)
                if back is not None and back.target is self:
                    back.target_ended()

    def strikes(self, point: str) -> bool:
        """Crash if a crash is armed for this point. Return whether the server crashed."""
        if self.strike != point:
            return False
        self.world.trace.count(f"crashes {point}")
        self.crash(power_cut=self.world.power_cut())
        return True

    def stop(self) -> None:
        """Begin a graceful stop, which transfers leadership before it closes the store."""
        if self.is_up and self.loop.stop_by is None:
            self.world.trace.add("stop", self.name)
            self.loop.stop_by = self.local_now() + STOP_TIMEOUT_S
            self.wake()

    def pause(self) -> None:
        """Suspend the server, as SIGSTOP does. Its clock keeps running, and its input queues up."""
        if not self.is_paused:
            self.is_paused, self._paused_at = True, self.world.scheduler.now
        self.world.trace.add("pause", self.name)

    def resume(self) -> None:
        """End a pause, and handle the input that arrived during it."""
        if self.is_up and self.is_paused:
            self.is_paused = False
            self.world.strangers.resumed(self._paused_at)
            self.world.trace.add("resume", self.name)
            waiting, self.after_pause = self.after_pause, []
            for act in waiting:
                act()
            self.wake()

    # -- input ---------------------------------------------------------------------------------

    def local_now(self) -> float:
        """Return the time on this server's clock, which never goes backwards."""
        now = self.clock.now()
        if now > self._now:
            self._now = now
        return self._now

    def on_peer_bytes(self, sender: NodeId, data: bytes) -> None:
        """Whole frames of another member have arrived."""
        self.world.trace.frame("", f"{sender:d}", self.name, data)
        self._peer_inbox.append((sender, self._reader.feed(data)))
        self.wake()

    def on_link_changed(self, node_id: NodeId, greeting: Mapping[str, Any] | None) -> None:
        """Queue a peer connection change. `greeting` is the handshake's data, or None on a loss."""
        self.loop.link_changes.append((node_id, greeting))
        self.wake()

    def on_peer_hello(self, node_id: NodeId) -> None:
        """Another member has opened its link to this one."""
        if node_id in self.links:
            self.links[node_id].hurry()
        self.raft.peer_connected(node_id)
        self.wake()

    def accept(self, connection: Connection) -> ClientConnection:
        """A client has connected."""
        link = ServerLink(
            connection.down,
            self.world.options.full_bytes,
            lambda data: self._received(connection, data),
        )
        server = ClientConnection(link, self.replica.clients.answers.unflushed)
        server.identity = connection.client.identity
        if self.loop.stop_by is not None:
            self.replica.table.refuse(server, Overloaded("this server is stopping"))
        else:
            self.replica.add_connection(server)
        life = self.life

        def on_room() -> None:
            if self.is_up and self.life == life:
                self.world.trace.count("links with room again")
                self.replica.clients.answers.resume_output(server)
                self.wake()

        link.on_room = on_room
        self._connections[connection] = (server, link, FrameReader(FRAME_BYTES_MAX))
        return server

    def on_client_bytes(self, connection: Connection, data: bytes | None) -> None:
        """Handle bytes from a client. None means that the connection has closed."""
        found = self._connections.get(connection)
        if found is not None:
            found[1].receive(data)

    def _received(self, connection: Connection, data: bytes | None) -> None:
        server, _, reader = self._connections[connection]
        if data is None:
            del self._connections[connection]
            self.replica.clients.backlog.end(server)
        else:
            self.world.trace.frame("", connection.client.name, self.name, data)
            if not self._receive_frames(server, reader.feed(data)):
                return
        self.wake()

    def _receive_frames(self, connection: ClientConnection, frames: list[Frame]) -> bool:
        """Pass a client's frames to the replica, and return whether it needs a turn."""
        applied, needs_turn = self.replica.multiplexer.index, False
        with suppress(Crashed), self._crashing_on_errors():
            needs_turn = self.replica.clients.receive(connection, frames)
            if self.replica.multiplexer.index > applied:
                self._after_turn()
        return needs_turn and self.is_up

    def on_durable(self, number: int) -> None:
        """Writes up to `number` are on disk."""
        self.loop.synced = number
        self.wake()

    def send(self, node_id: NodeId, data: bytes) -> None:
        """Send a frame to another member, on behalf of the replica."""
        self._sent = True
        link = self.links.get(node_id)
        if link is not None:  # a retired member has no link
            link.send(data)

    def is_full(self, node_id: NodeId) -> bool:
        """Return whether the send buffer of the link to a member is full."""
        link = self.links.get(node_id)
        return link is not None and link.is_full

    def follow(self, configuration: Configuration) -> None:
        """Ignore a new configuration: the simulator links all servers to each other itself."""

    def greet(self) -> None:
        """Redial immediately on every link that needs a connection."""
        for link in self.links.values():
            link.hurry()

    # -- the loop ------------------------------------------------------------------------------

    def wake(self) -> None:
        """Schedule a turn after `options.loop_s`, unless a turn is running."""
        if not self._is_turning:
            self._timer.set(self.world.scheduler.now + self.world.options.loop_s)

    def _on_timer(self) -> None:
        if not self.is_up or self.is_paused:
            return
        not_a_member = self.replica.lifecycle.not_a_member
        if not_a_member is not None and self.world.options.greets:
            # Stop a removed member only in runs with the identity handshake. In other runs it keeps
            # running, so that it can be added again.
            self.world.sent_away(self, not_a_member)
            return
        if self.loop.stop_by is not None and self.loop.may_stop(self.local_now()):
            self._leave()
            return
        self._is_turning = True
        with self._crashing_on_errors():
            self._turn()
            if self.world.options.inline_sync:
                self._settle_all()
        self._is_turning = False
        if self.is_up:
            self._timer.set(self._next_turn())

    def _next_turn(self) -> float:
        waiting = self.loop.synced is not None or self._peer_inbox or self.loop.link_changes
        if waiting or self.disk.housekeeping.done:
            return self.world.scheduler.now
        return self.clock.true(self.replica.due_at)

    def _settle_all(self) -> None:
        while self.is_up and self.loop.synced is not None:
            number, self.loop.synced = self.loop.synced, None
            self.loop.durable(number, self.local_now())
            self._after_turn()

    def _receive(self, now: float) -> None:
        peer_inbox, self._peer_inbox = self._peer_inbox, []
        for sender, frames in peer_inbox:
            for frame_type, _, body in frames:
                self.replica.peer_frame(sender, frame_type, body, now)

    def _turn(self) -> None:
        replica = self.replica
        stalls, dropped = replica.counts.stalls, replica.counts.groups_dropped
        self.loop.turn(self.local_now())
        counts = self.world.trace.counts
        counts["stalls noticed"] += replica.counts.stalls - stalls
        counts["groups dropped"] += replica.counts.groups_dropped - dropped
        counts["turns that left clients waiting"] += replica.clients.backlog.is_due
        self._after_turn()

    def _after_turn(self) -> None:
        self.checks.turned(self)
        sent, self._sent = self._sent, False
        if not (sent and self.strikes("after a send")):
            self.disk.work()

    def _leave(self) -> None:
        """Complete a graceful stop, and schedule the restart."""
        self.world.trace.add("stopped", self.name)
        self.world.trace.count("graceful stops")
        self._die(tells=True)
        options = self.world.options
        self.disk.close(self._applied_log.record_stop if options.replays_first else lambda: None)
        if options.replays_first and options.fault_rate:
            start_with_a_typo(self)
        self.world.crashed(self)

    @property
    def connections(self) -> list[PeerLink | Connection]:
        """This server's links to other members, and its client connections."""
        return [*self.links.values(), *self._connections]
