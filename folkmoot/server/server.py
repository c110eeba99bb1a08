"""Runs a `MemberLoop` on a real event loop, network and disk.

One task owns the replica. Links, timers and storage threads queue inputs and wake that task, which
handles all of them in one turn. Nothing in a turn awaits. The task then syncs the turn's writes
itself if the disk is fast and idle; otherwise the storage thread does. An idle server without other
members handles a single request between turns, in its link's callback.

Raft holds back messages that depend on a write until it is durable (§3.8). A leader's appends do
not, and are handed to the kernel before an inline sync begins (§10.2.1).

A failed write or sync, or a machine fault that other servers may not share, stops the server: `run`
raises, and nothing more is acknowledged.
"""

from __future__ import annotations

import logging
import time
from collections import deque
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from random import Random, SystemRandom
from typing import Any, TypeVar

import anyio
import anyio.lowlevel
import attrs
from anyio.abc import TaskStatus

from folkmoot.core.config import LimitsConfig, Member, NodeConfig, replicated_limits
from folkmoot.core.diagnostics.limit_advice import how_to_change
from folkmoot.core.diagnostics.trace import TraceEvent
from folkmoot.core.errors import ConfigError, RemoteProtocolError, StorageError
from folkmoot.core.protocol.address import check_reachable
from folkmoot.core.protocol.client_frames import SMALL_BYTES_MAX
from folkmoot.core.protocol.identity import Identity
from folkmoot.core.protocol.levels import calls_of
from folkmoot.core.protocol.link import Listener, Transport
from folkmoot.core.raft import Configuration, Raft
from folkmoot.core.raft.trace import Committed
from folkmoot.core.replica.membership.founding import (
    check_founder,
    founded_alone,
    new_identity,
)
from folkmoot.core.replica.membership.handshake import Met
from folkmoot.core.replica.timings import DELAY_MIN_S, Delay
from folkmoot.core.snapshot.bootstrap import Bootstrap, differing
from folkmoot.core.state.machine import Registry
from folkmoot.core.state.machine_faults import KnownFault, Outvoted
from folkmoot.core.state.resources.directory import shapes_of
from folkmoot.core.types import NodeId
from folkmoot.core.util import disposal
from folkmoot.core.version import __version__
from folkmoot.runtime import data_layout, loggers, real_time
from folkmoot.runtime.cancellation.shelter import protect_task
from folkmoot.runtime.data_directory import warn_of_saved_copies
from folkmoot.runtime.system import receipts
from folkmoot.runtime.system.boot_id import boot_id
from folkmoot.runtime.system.clocks import boot_clock as boot_clock
from folkmoot.runtime.system.free_memory import FreeMemory
from folkmoot.runtime.system.process_proof import ProofReader
from folkmoot.runtime.wakeup import Wakeup
from folkmoot.server.applied_log import AppliedLog
from folkmoot.server.audit_trail import AuditTrail
from folkmoot.server.disk_driver import DiskDriver
from folkmoot.server.downtime import Downtime
from folkmoot.server.incoming_links import IncomingLinks
from folkmoot.server.joining import (
    MembershipStatus,
    ask_standing,
    check_alone,
    check_free,
    join,
    join_again,
    removed,
)
from folkmoot.server.lost_entries import find_lost_entries
from folkmoot.server.member_loop import MemberLoop
from folkmoot.server.memory_upkeep import MemoryUpkeep
from folkmoot.server.migration import check_log, replace_log
from folkmoot.server.peer import Peers
from folkmoot.server.progress_report import Progress, Reporter, of_snapshot
from folkmoot.server.self_report import RecentEvents, host_facts, memory_use, settings_of
from folkmoot.server.startup import Environment, build_replica
from folkmoot.server.storage.disk.files import DirectoryFiles, Files
from folkmoot.server.storage.disk.guarded import GuardedFiles
from folkmoot.server.storage.disk.memory import MemoryFiles
from folkmoot.server.storage.log_store import LogStore
from folkmoot.server.storage.metadata import manifest
from folkmoot.server.storage.recovery import discard_log, has_no_log, is_unused
from folkmoot.server.stored_members import check_owner
from folkmoot.server.unsynced_tail import recover_tail

log = loggers.server
T = TypeVar("T")

IDLE_S = 10.0
"""The longest that the server's loop sleeps, even if no timer is due."""
LATE_S = 0.15
"""An iteration of the server's loop counts as late if it starts this long after it was due. That
usually means that other code has blocked the event loop.
"""
YIELD_INTERVAL_S = 0.01
"""Recovery yields to other tasks this often."""
STOP_TIMEOUT_S = 5.0
"""The longest that a graceful stop waits for another member to take over, or for a compaction."""
UPKEEP_POLL_S = 0.005
TRACEBACKS_MAX, TRACEBACKS_S = 20, 10.0
"""At most TRACEBACKS_MAX tracebacks of state machine faults are logged in TRACEBACKS_S seconds.
Further faults are logged as one line each.
"""


class Server:
    """One member: recovers, listens, and runs the loop until it is stopped or fails."""

    def __init__(
        self,
        config: NodeConfig,
        registry: Registry,
        files: Files,
        transport: Transport,
        *,
        clock: Callable[[], float] = boot_clock,
        unix_clock: Callable[[], float] | None = None,
        rng: Random | None = None,
    ) -> None:
        self.config = config
        self._lists_others = len(config.members) > 1
        """Whether the settings list other members. Computed now, because the list is removed from
        `config` if this server turns out to have joined an existing cluster.
        """
        self.transport = transport
        self.clock = clock
        self.unix_clock = unix_clock or clock
        self.rng = rng if rng is not None else Random(SystemRandom().getrandbits(64))
        self.client_address = ""
        self.peer_address = ""
        self._lost_index = 0
        self.progress = Reporter()
        self._recent = RecentEvents(self.unix_clock)
        self._registry = registry
        self._files = files
        self._tracebacks: deque[float] = deque(maxlen=TRACEBACKS_MAX)
        """The times at which the most recent tracebacks were logged."""
        self._is_stopping = False
        self._stopped = anyio.Event()

    async def run(self, *, task_status: TaskStatus[None] = anyio.TASK_STATUS_IGNORED) -> None:
        """Recover, listen and serve. Returns after `stop`.

        Raises StorageError or MachineFault when the server must stop.
        """
        try:
            await self._serve(task_status)
        except StorageError as error:
            if not (self._is_stopping and self.disk.has_lost_log):
                raise
            log.warning("%s", error)  # a test may remove its directory before it closes the node
        finally:  # even if closing the log fails, because `stop` may be waiting in a shielded scope
            self._stopped.set()

    async def _open(self) -> None:
        """Open the data directory and recover. After an abandoned join, join again."""
        given = self.config
        if isinstance(self._files, DirectoryFiles):
            warn_of_saved_copies(str(self._files.root))
        identity, guard = await self._identity(), None
        if isinstance(self._files, DirectoryFiles):
            guard = GuardedFiles(self._files, is_embedded=given.is_embedded)
        store = self._open_store(guard or self._files, identity)
        self.config = self.config.as_node(store.identity.node_id)
        in_memory = isinstance(self._files, MemoryFiles)
        self.disk = DiskDriver(
            store, self.wakeup, self.config.storage, in_memory=in_memory, guard=guard
        )
        try:
            if self.config.data_dir and not (in_memory or self.config.is_embedded):
                self.disk.watch(self.config.data_dir)
            await self._recover(store)
            is_abandoned = store.last_index > 0 and await self._was_abandoned()
        except BaseException:
            self.disk.close()
            raise
        if is_abandoned:
            log.info("the join of member %d was abandoned: starting over", self.config.node_id)
            self.disk.close()
            discard_log(self._files, given.storage, store.identity)
            self.config = given
            await self._open()

    def _open_store(self, files: Files, identity: Identity) -> LogStore:
        store = LogStore.open(files, self.config.storage, identity)
        try:
            if lost := find_lost_entries(store):
                advice = lost.advise(files.describe(""))
                if lost.is_alone:
                    raise StorageError(advice)
                self._lost_index = lost.old_index
                log.error("%s", advice, extra={"folkmoot_event": "file_system"})
            has_later_receipt = isinstance(files, GuardedFiles) and receipts.reaches_beyond(
                files.describe(data_layout.HARD_STATE), store.last_index
            )
            recover_tail(store, files.describe(""), has_later_receipt)
        except BaseException:
            store.close()
            raise
        return store

    async def _was_abandoned(self) -> bool:
        """Return whether the leader has abandoned this server's attempt to join the cluster.

        Returns False without asking the cluster if there are no join addresses, or if the local
        configuration shows that the join has finished.
        """
        own = self.replica.raft.configuration.members.get(self.config.node_id)
        if not self.config.join.addresses or (own is not None and not own.is_new):
            return False
        standing = await ask_standing(self.transport, self.config, self.replica.lifecycle.identity)
        return standing is MembershipStatus.ABANDONED

    async def _serve(self, task_status: TaskStatus[None]) -> None:
        self.wakeup = Wakeup()
        await self._open()
        listeners: list[Listener] = []
        trail = None
        try:
            trail = self._begin_audit()
            applied = AppliedLog(self.replica, self.disk.store)
            with self._lift_outvoted_quarantine():
                await self._run_steps("applying the log", applied.replay())
            async with anyio.create_task_group() as tasks:
                self.peers.begin(tasks, self.replica.peer_handshake, self.replica.lifecycle)
                listeners.extend(await self._listen())
                self.loop.begin_overdue_upkeep()
                tasks.start_soon(self._loop, tasks.cancel_scope)
                while self.loop.awaits_upkeep():
                    await real_time.sleep(UPKEEP_POLL_S)
                await self._downtime.catch_up()
                task_status.started()
                if self.config.join.addresses:
                    tasks.start_soon(self._watch_join)
            applied.record_stop()
            if not self.disk.has_lost_log:
                self._downtime.record(self.clock(), durably=self.config.storage.fsync)
        except BaseExceptionGroup as group:
            # Report a single failure by itself.
            raise group.exceptions[0] if len(group.exceptions) == 1 else group from None
        finally:
            with anyio.CancelScope(shield=True):
                for listener in listeners:
                    await listener.aclose()
            self._close_links()
            if trail is not None:
                trail.close()
            self.disk.close()

    def _begin_audit(self) -> AuditTrail | None:
        if not self.config.audit.directory:
            return None
        trail = AuditTrail(self.config.audit, self.config.node_id, self.unix_clock)
        trail.replayed_to = self.replica.raft.last_index
        self.replica.access_control.record = trail.add
        return trail

    async def _identity(self) -> Identity:
        """Return the identity that the data directory must have, or is created with.

        If this server has yet to join a cluster, this sends the join request and awaits the answer.
        """
        config = self.config
        if not config.is_embedded:
            check_reachable(config.member().peer_address)
            check_reachable(config.member().client_address)
        levels, calls = self._registry.levels, calls_of(shapes_of(self._registry.machines))
        identity = new_identity(config, self.rng.randbytes(16), levels, calls)
        found = None
        if data_layout.MANIFEST in self._files.list():
            found = manifest.load_manifest(self._files).identity
        if config.join.addresses and (
            directory_id := self._join_directory_id(identity.directory_id)
        ):
            await check_free(self.transport, config)
            if found is None or directory_id == identity.directory_id:
                before = found if found is not None and found.is_founded else None
                return await join(
                    self.transport, config, directory_id, levels, calls, before=before
                )
            if joined := await join_again(self.transport, config, found, levels, calls):
                return joined
        if found is None or found.is_blank:
            check_founder(config)
            return founded_alone(identity) if config.is_embedded else identity
        check_owner(self._files, config, found)
        return attrs.evolve(identity, node_id=found.node_id)

    def _join_directory_id(self, new_id: bytes) -> bytes | None:
        """Return the directory ID to join with, or None if this server is already a member.

        An unused directory joins with `new_id`. A server that was admitted but has no log yet asks
        again with its stored ID, because the leader may have abandoned the join while the server
        was down. If the join still stands, the cluster recognizes the ID, and the server keeps the
        data that it has received.
        """
        if is_unused(self._files):
            return new_id
        found = manifest.load_manifest(self._files)
        is_first = bool(Bootstrap.decode(found.bootstrap).configuration.members)
        return found.directory_id if not is_first and has_no_log(self._files, found) else None

    async def _watch_join(self) -> None:
        """Detect that this server was removed, or its join abandoned, before the join finished.

        While no leader is in contact, this asks the join addresses once per election timeout.
        """
        protect_task()
        lifecycle = self.replica.lifecycle
        while lifecycle.is_joining and lifecycle.not_a_member is None:
            if not self.replica.raft.is_led(self.clock()):
                standing = await ask_standing(self.transport, self.config, lifecycle.identity)
                if standing is MembershipStatus.REMOVED:
                    raise removed(lifecycle.identity)
                if standing is not MembershipStatus.MEMBER:
                    lifecycle.join_abandoned(f"member {self.config.node_id} is no longer listed")
                    self.wakeup.set()
            await anyio.sleep(self.config.raft.election_timeout_s)

    async def _recover(self, store: LogStore) -> None:
        config = self.config
        name = Bootstrap.decode(store.identity.bootstrap).cluster
        if name not in (None, config.cluster) and config.cluster != NodeConfig().cluster:
            raise ConfigError(
                f"{config.data_dir} belongs to cluster {name!r}, this server is configured for "
                f"{config.cluster!r}: use the directory of this member"
            )
        self.config = config = attrs.evolve(config, cluster=name or config.cluster)
        timeout_s = config.raft.election_timeout_s
        listed = {one.node_id: one.peer_address for one in config.members}
        self.peers = Peers(
            self.transport, self.rng, timeout_s, self._peer_changed, self.wakeup.set, listed
        )
        try:
            await self._prepare_migration(store)
            steps = build_replica(store, config, self._registry, self._environment())
            self.replica = await self._run_steps("restoring the state", steps)
        except RemoteProtocolError as error:  # log entries use the wire's decoders
            raise StorageError(f"{config.data_dir}: {error}") from error
        self.replica.report.lost_index = self._lost_index
        if self.replica.local.is_persistent:
            self.replica.limits.memory = memory_use
        self.disk.report_to(self.replica.local)
        self.loop = MemberLoop(self.replica, self.disk.housekeeping, self._receive)
        self.incoming = IncomingLinks(
            self.replica, config.limits, self.clock, self.wakeup.set, self._peer_greeted
        )
        if self.transport.identity:
            self.replica.peer_handshake.present(self.transport.identity)
        is_real = isinstance(self._files, DirectoryFiles) and self.clock is boot_clock
        self._downtime = Downtime(self.replica, self._files if is_real else None, self.clock())
        present, first = self.replica.raft.configuration, Bootstrap.decode(store.identity.bootstrap)
        self._check_configuration(present)
        # An outdated --join is harmless once the cluster has had other members.
        was_alone = present.is_alone(config.node_id) and present.last_id == config.node_id
        was_alone = was_alone and config.node_id in first.configuration.members
        if config.join.addresses and was_alone:
            await check_alone(self.transport, config, store.identity.cluster_id, first.succeeds)
        self._log_recovery(store, config.members)
        self._warn_if_join_missing(config)

    def _environment(self) -> Environment:
        data_dir = self.config.data_dir
        return Environment(
            storage=self.disk,
            peers=self.peers,
            clock=self.clock,
            new_raft=partial(Raft, rng=self.rng),
            trace=self._log_trace,
            unix_ms=lambda: int(1000 * self.unix_clock()),
            boot_id=boot_id() if self.clock is boot_clock else b"",
            memory_gauge=FreeMemory if self.config.storage.memory_reserve_bytes else None,
            running_processes=None if data_dir is None else ProofReader(data_dir).running,
            begins_call_list=True,
            is_persistent=not isinstance(self._files, MemoryFiles),
            version=__version__,
            self_report=self._self_report,
            dead_links=self.peers.dead_links,
            report_slow=self._log_slow,
        )

    def _check_configuration(self, present: Configuration) -> None:
        """Refuse to open a cluster member's directory as an embedded node."""
        config = self.config
        others = sorted(present.members.keys() - {config.node_id})
        if config.is_embedded and others:
            raise ConfigError(
                f"{config.data_dir} belongs to member {config.node_id} of a cluster whose other "
                f"members are {others}: run it with `folkmoot server`, and open the cluster by "
                "address"
            )

    async def _prepare_migration(self, store: LogStore) -> None:
        steps = check_log(store, self.config, self._registry)
        replay = await self._run_steps("checking the log before migrating it", steps)
        if replay is not None:
            if not self.config.is_embedded:
                await check_free(self.transport, self.config)
            await self._run_steps("migrating the log", replace_log(store, replay))

    async def _run_steps(self, title: str, steps: Generator[tuple[int, int | None], None, T]) -> T:
        """Run a long part of recovery, reporting its progress and yielding to other tasks."""
        yielded_at = time.monotonic()
        while True:
            try:
                done, total = next(steps)
            except StopIteration as end:
                self.progress.report(None)
                found: T = end.value
                return found
            if time.monotonic() - yielded_at >= YIELD_INTERVAL_S:
                self.progress.report(Progress(title, done, total, "entries"))
                await anyio.lowlevel.checkpoint()
                yielded_at = time.monotonic()

    def _log_recovery(self, store: LogStore, members: Sequence[Member]) -> None:
        """Report what recovery has repaired, and which settings the stored data overrides."""
        torn = store.recovered.torn_tail
        if torn is not None:
            log.warning(
                "cut a torn tail of %d bytes at offset %d of %s: %s",
                *(torn.size_bytes, torn.offset, torn.file, torn.why),
            )
        for repaired in store.recovered.repaired:  # harmless, and usual after a stop
            log.info("%s", repaired)
        known = {
            node_id: (info.peer_address, info.client_address)
            for node_id, info in self.replica.raft.configuration.members.items()
        }
        given = {member.node_id: (member.peer_address, member.client_address) for member in members}
        if given and known != given:
            log.info(
                "the configured member list is outdated, and only this server's addresses are "
                "used: it lists %s, but the members are %s",
                *(given, known),
            )
        stored_limits = replicated_limits(self.replica.config.limits)
        for name, (given_value, value) in differing(self.config.limits, stored_limits).items():
            if self.config.is_embedded and given_value == getattr(LimitsConfig(), name):
                continue  # a path or `shared://` URL has no settings
            log.warning(
                "limits.%s = %d is ignored: this cluster was created with %d; %s",
                *(name, given_value, value, how_to_change(name)),
            )

    def _warn_if_join_missing(self, config: NodeConfig) -> None:
        """Warn if the cluster has grown, but this server's settings still name no other member."""
        members = self.replica.raft.configuration.members
        others = [one.client_address for i, one in members.items() if i != config.node_id]
        if others and not (self._lists_others or config.join.addresses or config.is_embedded):
            log.warning(
                "if its data directory was lost or not mounted, this server would create a "
                "separate cluster: add --join %s to its command",
                ",".join(others),
            )

    def _self_report(self) -> dict[str, object]:
        return {
            "host": host_facts(),
            "settings": settings_of(self.replica.config),
            "machines": {name: one.type_version for name, one in self._registry.machines.items()},
            "events": list(self._recent.events),
        }

    def _log_slow(self, text: str) -> None:
        self._recent.add(text)
        level = logging.INFO if self.config.is_embedded else logging.WARNING
        log.log(level, "%s", text, extra={"folkmoot_event": "slow"})

    def _log_trace(self, event: TraceEvent) -> None:
        if type(event) is not Committed:
            self._recent.trace(event)
        cause = getattr(event, "cause", None)
        logs_traceback = not isinstance(cause, KnownFault)  # a known fault has no useful traceback
        if logs_traceback and cause is not None:
            now, logged_at = self.clock(), self._tracebacks
            logs_traceback = len(logged_at) < TRACEBACKS_MAX or now - logged_at[0] > TRACEBACKS_S
            if logs_traceback:
                logged_at.append(now)
        getattr(log, event.severity)("%s", event, exc_info=cause if logs_traceback else None)
        if cause is not None:
            cause.__traceback__ = None  # a machine may keep the error and raise it again

    async def _listen(self) -> list[Listener]:
        config, limits = self.config, self.config.limits
        own = config.member()
        clients = await self.transport.listen(
            config.client_listen or own.client_address,
            self.incoming.accept_client,
            frame_bytes_max=limits.hello_bytes_max,
            anonymous=True,  # a client may have a token instead
        )
        self.client_address = clients.address
        self._limit_connections()
        if config.is_embedded:
            return [clients]
        peers = await self.transport.listen(
            config.peer_listen or own.peer_address,
            self.incoming.accept_member,
            frame_bytes_max=SMALL_BYTES_MAX,
        )
        self.peer_address = peers.address
        return [clients, peers]

    def _limit_connections(self) -> None:
        """Lower the client limit if there are too few file descriptors for it."""
        wanted, room = self.replica.table.limit, self.transport.links_available()
        if room < wanted:
            self.replica.table.limit = room
            log.warning(
                "%d clients may connect, not %d (limits.connections_max): the open file limit is "
                "too low; raise it (ulimit -n, LimitNOFILE)",
                *(room, wanted),
            )

    # links

    def _peer_changed(self, node_id: NodeId, greeting: Mapping[str, Any] | None) -> None:
        self._recent.add(f"the link to member {node_id} is {'down' if greeting is None else 'up'}")
        self.loop.link_changes.append((node_id, greeting))
        self.wakeup.set()

    def _peer_greeted(self, met: Met) -> None:
        self.peers.met(met)
        if met.is_up:
            self.replica.raft.peer_connected(met.node_id)

    def _close_links(self) -> None:
        self.incoming.close("the server stopped")
        for peer in self.peers.links.values():
            if peer.link is not None:
                peer.link.close("the server stopped")

    # the loop

    async def _loop(self, links: anyio.CancelScope) -> None:
        """Run turns until stopped. This is a separate task, to keep each wakeup's stack short."""
        protect_task()
        loop, replica, disk, clock = self.loop, self.replica, self.disk, self.clock
        wait, counts, timings = self.wakeup.wait, replica.counts, replica.timings
        state, downtime = replica.raft.state, self._downtime
        must_yield = not self.transport.can_write_at_once
        upkeep = MemoryUpkeep(replica.multiplexer)
        with self._lift_outvoted_quarantine(), disposal.in_steps(), ExitStack() as at_exit:
            at_exit.callback(replica.timer.request)  # so that no frame is handled on arrival
            now = clock()
            while True:
                wait_s = replica.due_at - now
                if wait_s < 0.0 or upkeep.is_busy:
                    wait_s = 0.0
                elif wait_s > IDLE_S:
                    wait_s = IDLE_S
                await wait(wait_s)
                if self.incoming.failure is not None:
                    raise self.incoming.failure
                if loop.stop_by is not None and loop.may_stop(clock()):
                    break
                begun = clock()
                if begun - now > wait_s + DELAY_MIN_S:
                    timings.delayed(Delay.HELD_UP, now + wait_s, begun)
                    counts.late_turns += begun - now > wait_s + LATE_S
                if (failure := disk.failure or replica.lifecycle.not_a_member) is not None:
                    raise failure
                if disk.done:
                    loop.synced, took_s = disk.take_done()
                    timings.delayed(Delay.DISK, begun - took_s, begun)
                loop.turn(begun)
                while disk.inline or (disk.tail and disk.tail.waiting and disk.submit(())):
                    # Send this turn's messages before the local sync, so that followers write in
                    # parallel with the leader (§10.2.1).
                    if must_yield and self.peers.links:
                        await anyio.lowlevel.checkpoint()
                    before, number, now = clock(), disk.sync_inline(), clock()
                    if now - before >= DELAY_MIN_S:
                        timings.delayed(Delay.DISK, before, now)
                    loop.durable(number, now)
                if begun >= upkeep.due_at:
                    upkeep.run(replica.multiplexer, begun)
                now = clock()
                if state.term != downtime.term or now >= downtime.renew_at:
                    downtime.record(now)
                counts.turn_took(took_s := now - begun)
                if took_s >= DELAY_MIN_S:
                    timings.delayed(Delay.TURN, begun, now)
        links.cancel()

    @contextmanager
    def _lift_outvoted_quarantine(self) -> Iterator[None]:
        """If the block raises Outvoted, remove any quarantine that caused it, and re-raise.

        A quarantine is a state machine fault that an operator has declared on this server. Outvoted
        means that a majority of the members disagrees. No snapshot includes the quarantine
        (`Findings.is_open`), so the next start reaches the same state as the majority.
        """
        try:
            yield
        except Outvoted as error:
            self.disk.store.remove_known_fault(error.fault)
            raise

    def _receive(self, now: float) -> None:
        incoming = self.incoming
        if incoming.inbox:
            incoming.process_member_frames(now)
        if now >= incoming.check_at:
            incoming.run_checks(now)
            self._report_progress()

    def _report_progress(self) -> None:
        """Report the progress of an incoming snapshot."""
        snapshots = self.replica.snapshots
        if snapshots.receiver.table is not None or self.progress.present is not None:
            self.progress.report(of_snapshot(snapshots.status()["receiving"]))

    # stopping

    async def stop(self) -> None:
        """Stop gracefully: transfer leadership, finish pending writes, and close.

        The wait for a transfer or a compaction is limited to STOP_TIMEOUT_S. Idempotent.
        """
        if self.loop.stop_by is None:
            self._is_stopping = self.incoming.is_closing = True
            self.loop.stop_by = self.clock() + STOP_TIMEOUT_S
            self.wakeup.set()
        await self._stopped.wait()

    def status(self) -> dict[str, object]:
        """Return the same report as the `status` admin operation."""
        return dict(self.replica.report.status(self.clock()))
