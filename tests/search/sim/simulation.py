"""One run of a cluster and its clients, in four phases.

* Faults: for `duration_s`, applications work while the nemesis injects faults.
* Healing: servers restart, partitions and delays end, and applications start no new work.
* Rest: within time limits, a leader must emerge, a command must commit, every call must end, and
  all servers must catch up, finish compacting and trim their logs.
* Ending: one last fault tests availability, in unscripted runs with clients (`quiet_ending.py`).

A script may replace the nemesis. It is called with the simulation at the start of the run, and
schedules its own faults.
"""

from __future__ import annotations

import functools
import re
import traceback
from collections.abc import Callable, Sequence
from random import Random
from typing import TYPE_CHECKING, TypeVar

import attrs

from folkmoot.core.config import Member as MemberConfig
from folkmoot.core.raft import Role
from folkmoot.core.state.machine import Registry
from folkmoot.core.types import NodeId
from folkmoot.primitives import BUILTIN_MACHINES
from tests.search.sim.application import Application
from tests.search.sim.checks import Checker, Checks, Violation
from tests.search.sim.checks.catalogue import CAUSES, CHECKERS
from tests.search.sim.checks.consensus import StateMachineSafety
from tests.search.sim.checks.leases import LeasesLast
from tests.search.sim.checks.ledger import Ledger
from tests.search.sim.checks.serving import ServedSoon
from tests.search.sim.checks.sessions import ExactlyOnce
from tests.search.sim.client import SimClient
from tests.search.sim.fragile import Fragile
from tests.search.sim.leases import SharedLease
from tests.search.sim.member import Member
from tests.search.sim.nemesis import Nemesis
from tests.search.sim.network import Network
from tests.search.sim.newcomers import Newcomers
from tests.search.sim.options import Fault, Options
from tests.search.sim.quiet_ending import end_quietly
from tests.search.sim.releases import NewTill, Till
from tests.search.sim.scale import scaled
from tests.search.sim.scheduler import Clock, Scheduler
from tests.search.sim.small_disks import DiskWorkload
from tests.search.sim.strangers import Strangers
from tests.search.sim.tenants import TENANTS
from tests.search.sim.trace import REFUSED_CLIENT, Trace
from tests.support.storage.nonces import watched_nonces

if TYPE_CHECKING:
    from typing import Self

Script = Callable[["Simulation"], None]
C = TypeVar("C", bound=Checker)
REGISTRY = Registry.of([*BUILTIN_MACHINES, Fragile])
OLD_RELEASE = Registry.of([*BUILTIN_MACHINES, Fragile, Till])
NEW_RELEASE = Registry.of([*BUILTIN_MACHINES, Fragile, NewTill])
REST_TIMEOUTS = 10
"""The base time limit for each stage of recovery after the last fault, in election timeouts."""
FOUNDING_S = 5.0
"""Extra time for recovery in runs whose members may still have to bootstrap the cluster."""
TRANSFER_S = 20.0
"""Extra time for recovery in runs in which a server may need a snapshot transfer."""
ENTRY_S = 0.05
"""Extra catch-up time for each entry that a server lacks. Runs with small limits replicate only a
few entries in each round trip.
"""
COMPACTED_S = 40.0
"""The base time limit for finishing all compactions and trimming the logs."""
STEPS_PER_ENTRY = 0.5
"""Compaction steps for each uncompacted entry, used to extend the time limit for compacting. A step
may handle as few as two entries.
"""


@attrs.frozen
class Outcome:
    """A run without a violation."""

    options: Options
    digest: str
    events: int
    simulated_s: float
    counts: dict[str, int]


class Failure(AssertionError):
    """A failed run. The message has the error, the end of the trace and a replay command."""

    what: str
    """The error, in one line."""
    kind: str
    """A signature that is equal for runs that fail for the same reason. See `_kind_of`."""
    at_s: float
    faults: tuple[Fault, ...]
    """The faults that the nemesis injected before the failure."""


class Simulation:
    """Owns the scheduler, network, servers, clients and checkers of one run."""

    application_type = Application

    def __init__(
        self,
        options: Options,
        script: Script | None = None,
        onlookers: Sequence[type[Checker]] = (),
        causes: Sequence[type[Checker]] = CAUSES,
    ) -> None:
        self.options = options
        self.registry = OLD_RELEASE if options.upgrade_rate else REGISTRY
        """The state machines with which the cluster is bootstrapped."""
        self.newest_registry = NEW_RELEASE if options.upgrade_rate else REGISTRY
        self.faults: set[int] = set()
        """The log indexes at which a state machine has failed on any server."""
        self.scheduler = Scheduler()
        self.trace = Trace(self.scheduler)
        self.network = Network(options, self.scheduler, self.trace, self.random("network"))
        self.checks = Checks(self, [*onlookers, *CHECKERS, *causes])
        self._onlookers = onlookers
        self.ledger = self.checker(Ledger)
        self.safety = self.checker(StateMachineSafety)
        self.exactly_once = self.checker(ExactlyOnce)
        self.lease_promises = self.checker(LeasesLast)
        self.leases: list[SharedLease] = []
        """Every lease that a client has created, oldest first."""
        self.is_healing = False
        self._script = script
        self.salts = self.random("salts")
        self._world_rng = self.random("world")
        self.members: dict[NodeId, Member] = {}
        self.by_address: dict[str, Member] = {}
        self.first_used_at: dict[str, float] = {}
        self.clients: dict[int, SimClient] = {}
        self._lives: dict[int, int] = {}
        self.newcomers = Newcomers(self)
        self.strangers = Strangers(self, self.random("strangers"))
        self.nemesis = Nemesis(self, self.random("nemesis"))
        self._vacant = Member(self, NodeId(0), Clock(self.scheduler, 1.0, 0.0))
        """A server that never starts, and so refuses connections at vacated addresses."""
        self._make_members()

    def random(self, purpose: str) -> Random:
        """Return a separate generator for a purpose, so that its draws do not affect the others."""
        return Random(f"folkmoot {self.options.seed} {purpose}")

    def checker(self, kind: type[C]) -> C:
        return next(one for one in self.checks.checkers if isinstance(one, kind))

    def _make_members(self) -> None:
        ids = [NodeId(i) for i in range(1, self.options.nodes + 1)]
        self.first_members = configs = tuple(
            MemberConfig(node_id=i, peer_address=f"peer-{i}:1", client_address=f"node-{i}:1")
            for i in ids
        )
        for node_id in ids:
            member = Member(self, node_id, self.new_clock())
            member.configure(members=configs)
            self.add(member)

    def add(self, member: Member) -> None:
        """Connect a server with all others, and with clients."""
        for other in self.members.values():
            other.connect_to(member)
            member.connect_to(other)
        self.members[member.node_id] = member
        self.arrived(member)

    def arrived(self, member: Member) -> None:
        """Route connections for the server's client address to that server."""
        address = member.config.member().client_address
        self.by_address[address] = member
        self.first_used_at.setdefault(address, self.scheduler.now)

    def left(self, member: Member) -> None:
        """Make the server's client address refuse connections, because the server is moving."""
        address = member.config.member().client_address
        if self.by_address.get(address) is member:  # another server may have taken the address
            self.by_address[address] = self._vacant

    @property
    def up(self) -> list[Member]:
        return [member for member in self.members.values() if member.is_up]

    def new_clock(self) -> Clock:
        rng = self._world_rng
        return Clock(self.scheduler, self.draw_rate(rng), rng.uniform(10.0, 10_000.0))

    def draw_rate(self, rng: Random) -> float:
        """Draw a clock rate within `clock_spread` of 1. A spread of 0.5 gives 0.5 to 2."""
        spread = self.options.clock_spread
        rate = 1.0 + rng.uniform(-spread, spread)
        return rate if spread < 0.5 or rate < 1.0 else 1.0 + 2 * (rate - 1.0)

    @property
    def fastest_rate(self) -> float:
        """The highest rate that `draw_rate` returns."""
        spread = self.options.clock_spread
        return 1.0 + (spread if spread < 0.5 else 2 * spread)

    # -- what happens to members and clients ---------------------------------------------------

    def power_cut(self) -> bool:
        """Draw whether a crash is a power cut, which may lose unsynced writes."""
        return self._world_rng.random() < self.options.power_cut

    def crashed(self, member: Member) -> None:
        """Schedule the restart of a server that has crashed or stopped."""
        rng = self._world_rng
        if self.is_healing or rng.random() < self.options.instant_restart:
            delay_s = rng.random() * 0.03
        else:
            delay_s = rng.uniform(0.3, 3.0)
        if self.options.crash_rate and not self.is_healing and rng.random() < 0.2:
            # Cut the power during the recovery.
            member.disk.files.cut_power_at = member.disk.files.operations + rng.randint(1, 4)
        self.scheduler.after(delay_s, member.start)

    def sent_away(self, member: Member, why: Exception) -> None:
        """Handle a server that stops because it was told that it is not a member."""
        self.trace.add("sent away", member.name, str(why))
        if member is self.strangers.present:
            self.trace.count("servers sent away")
            self.strangers.leave(member)
        elif member.replica.lifecycle.founding is not None and self.strangers.may_be_heard:
            # A server that is no real member made this bootstrapping server believe that it had
            # lost its data. That is expected, so restart it.
            self.trace.count("new servers misled")
            member.crash(power_cut=False)
        else:
            raise Violation(f"server {member.name} was sent away: {why}")

    def start_client(self, number: int) -> None:
        """Start the client with this number, unless it is already running."""
        old = self.clients.get(number)
        if old is None or not old.is_alive:
            life = self._lives[number] = self._lives.get(number, 0) + 1
            clock = self.new_clock() if old is None else old.clock
            self.clients[number] = SimClient(self, number, life, clock)
            if self.is_healing:
                self.clients[number].application.drain()

    def leader(self) -> Member | None:
        """The leader of the highest term among those that are up."""
        leading = [m for m in self.members.values() if m.is_up and m.raft.role is Role.LEADER]
        return max(leading, key=lambda member: member.raft.term, default=None)

    def some_member(self) -> Member:
        """Return the running server with the highest applied index."""
        up = [member for member in self.members.values() if member.is_up]
        return max(up, key=lambda member: member.multiplexer.index)

    # -- the run -------------------------------------------------------------------------------

    def run(self) -> Self:
        """Run to the end. Raises Violation, or whatever the product raises."""
        for member in self.members.values():
            self.scheduler.after(self._world_rng.random() * 0.05, member.start)
        tenants = len(TENANTS) if self.options.policy_rate else 0
        for number in range(self.options.clients + tenants):
            self.scheduler.after(self._world_rng.random() * 0.5, self.start_client, number)
        if self._script is not None:
            self._script(self)
        else:
            self.nemesis.start()
        workload = DiskWorkload(self) if self.options.disk_bytes else None
        if workload is not None:
            workload.start()
        self.scheduler.run(self.options.duration_s)
        self._heal()
        if workload is not None:
            workload.finish()
        self._demand_rest()
        self.checks.finished()
        if self._script is None and self.clients:
            end_quietly(self)
        self.trace.count("segments sealed", self._segments())
        return self

    def _heal(self) -> None:
        """End the fault phase: undo the faults, and make the clients finish their work.

        Connections that silently drop data stay that way. In upgrade runs, servers that still have
        the old release restart with the new one.
        """
        self.trace.add("healing")
        self.is_healing = self.nemesis.is_over = self.network.calm = True
        self.network.heal()
        self.strangers.end()
        for member in self.members.values():
            member.clock.set_rate(1.0)
            member.disk.slow_s = 0.0
            member.strike = ""
            member.disk.calm()
            member.free_memory = 1 << 40
            if self.options.upgrade_rate and not member.has_new_release:
                member.install_release(is_new=True)
                member.crash(power_cut=False)
            if not member.is_up:
                member.start()
            member.resume()
            member.wake()
        for number, client in list(self.clients.items()):
            client.clock.set_rate(1.0)
            client.resume()
            if client.is_alive and client.is_stranded:
                client.crash()  # an operator would restart it with the new addresses
            if client.is_alive:
                client.application.drain()
            else:
                self.start_client(number)

    def _demand_rest(self) -> None:
        timeout_s = next(iter(self.members.values())).config.raft.election_timeout_s
        patience_s = REST_TIMEOUTS * timeout_s + (FOUNDING_S if self.options.greets else 0.0)
        if self.options.compacts and self.options.member_rate:
            patience_s += TRANSFER_S  # the only other voter may need the snapshot first
        self._within(patience_s, self._is_led, "there is no leader")
        if self.options.member_rate:
            self.nemesis.restore_members()
            # If the leader was the only member, all others need snapshots and share the bandwidth.
            patience_s = REST_TIMEOUTS * timeout_s + len(self.members) * TRANSFER_S
            self._within(patience_s, self.all_vote, "a change of members has not ended")
        if self.options.upgrade_rate:
            self._within(patience_s, self._is_upgraded, "the new version is not in force")
            is_refused = self.newcomers.is_old_release_refused
            self._within(patience_s, is_refused, "a server with the old release is not refused")
        for client in self.clients.values():
            client.application.probe()
        patience_s = REST_TIMEOUTS * timeout_s + 2 * self.options.session_timeout_s
        self._demand_calls_ended(patience_s)
        last = [member.raft.last_index for member in self.members.values()]
        catch_up_s = (max(last) - min(last)) * ENTRY_S
        patience_s = REST_TIMEOUTS * timeout_s
        patience_s += TRANSFER_S if self.options.compacts else catch_up_s
        self._demand_in_sync(patience_s, timeout_s)
        self._demand_compacted("servers have not compacted their logs")
        for member in self.members.values():
            self.checks.settled(member)
        if self.options.compacts:
            self._compact_everything()

    def _demand_calls_ended(self, patience_s: float) -> None:
        """Require all calls to end. A refused client's time starts again after its pause, once."""
        began = self.scheduler.now
        if self._calls_ended() or self.scheduler.run(began + patience_s, self._calls_ended):
            return
        if (paused_s := self.checker(ServedSoon).paused_until() - began) > 0:
            self.trace.count(REFUSED_CLIENT)
            patience_s += paused_s
        if not self.scheduler.run(began + patience_s, self._calls_ended):
            text = f"calls have not ended {patience_s:g} s after healing"
            raise Violation(f"Liveness: {text}\n{self.state()}")

    def _demand_in_sync(self, patience_s: float, timeout_s: float) -> None:
        """Require all servers to reach the same applied index.

        If keep-alives are as frequent as heartbeats, followers learn of each commit only with the
        next entry, and always trail. So if the indexes are never equal within `patience_s`, it is
        enough that all servers apply the current last entry within a further `timeout_s`.
        """
        if self._in_sync() or self.scheduler.run(self.scheduler.now + patience_s, self._in_sync):
            return
        members = self.members.values()
        newest = max(one.raft.last_index for one in members)
        self.scheduler.run(self.scheduler.now + timeout_s)
        if not all(one.is_up and one.multiplexer.index >= newest for one in members):
            text = f"servers have not caught up {patience_s:g} s after healing"
            raise Violation(f"Liveness: {text}\n{self.state()}")

    def _compact_everything(self) -> None:
        """Compact every server up to its applied index, and run the `rested` checks.

        A follower may have only just caught up. The leader rightly retains the log until it has
        the acknowledgement, so that gets time to arrive first.
        """
        applied = min(one.multiplexer.index for one in self.members.values())

        def is_acknowledged() -> bool:
            matches = (one.raft.reachable_match(one.replica.local.clock()) for one in self.up)
            return all(match is None or match >= applied for match in matches)

        if not is_acknowledged():
            self.scheduler.run(self.scheduler.now + COMPACTED_S, is_acknowledged)
        for member in self.members.values():
            member.replica.compacting.request(member.multiplexer.index)
            member.wake()
        self._demand_compacted("servers have not compacted all of their logs")
        for member in self.members.values():
            self.checks.rested(member)

    def _demand_compacted(self, otherwise: str) -> None:
        entries = max(one.multiplexer.index - one.replica.compacting.index for one in self.up)
        work_s = entries * STEPS_PER_ENTRY * self.options.step_s
        self._within(COMPACTED_S + work_s, self._is_compacted, otherwise)

    def _within(self, limit_s: float, done: Callable[[], bool], otherwise: str) -> None:
        if not (done() or self.scheduler.run(self.scheduler.now + limit_s, done)):
            raise Violation(f"Liveness: {otherwise} {limit_s:g} s after healing\n{self.state()}")

    def _is_led(self) -> bool:
        leader = self.leader()
        return leader is not None and leader.raft.is_leader_ready

    def all_vote(self) -> bool:
        """Return whether a committed configuration has every server as a voter."""
        leader = self.leader()
        if leader is None:
            return False
        present = leader.raft.configuration
        is_over = not present.is_joint and leader.raft.commit_index >= present.index
        is_whole = not self.newcomers.is_awaited and present.voters == self.members.keys()
        return is_over and is_whole and all(one.is_known_to(leader) for one in self.up)

    def _is_upgraded(self) -> bool:
        return any(Till.type_name in member.multiplexer.levels for member in self.up)

    def _calls_ended(self) -> bool:
        return all(client.application.is_idle for client in self.clients.values())

    def _in_sync(self) -> bool:
        indexes = {
            (m.multiplexer.index, m.raft.last_index) if m.is_up else (0, 0)
            for m in self.members.values()
        }
        return len(indexes) == 1 and all(a == b > 0 for a, b in indexes)

    def _is_compacted(self) -> bool:
        return all(member.is_up and member.is_at_rest for member in self.members.values())

    def state(self) -> str:
        """Describe every server and client, for a failure message."""
        lines = []
        for member in self.members.values():
            if member.is_up:
                raft = member.raft
                where = f"{raft.role} term {raft.term} leader {raft.leader}"
                what = f"applied {member.multiplexer.index} committed {raft.commit_index}"
                lines.append(f"server {member.name}: {where} {what} last {raft.last_index}")
            else:
                lines.append(f"server {member.name}: down")
        for client in self.clients.values():
            calls = [f"{one.name}:{one.body[:40]!r}" for one in client.application.pending]
            claims = [f"{one.target.name}={one.state}" for one in client.application.claims]
            where = f"{client.core.state} {client.core.session} at {client.core.connector.address}"
            lines.append(f"client {client.name}: {where} {calls} {claims}")
        return "\n".join(lines)

    def _segments(self) -> int:
        stores = [member.disk.store for member in self.members.values()]
        return sum(len(store._log.segments) - 1 for store in stores)

    def outcome(self) -> Outcome:
        scheduler = self.scheduler
        return Outcome(
            self.options,
            self.trace.digest(),
            scheduler.events,
            scheduler.now,
            self.trace.counts,
        )

    def judge(self, tail: int = 60) -> Outcome:
        """Run to the end, and wrap any error in `Failure`.

        Unlike `run`, this lowers the product's constants (see `scale.py`), and checks that no
        encryption nonce is used twice.
        """
        try:
            with scaled(self.options), watched_nonces():
                return self.run().outcome()
        except Exception as error:
            raise self._failure(error, tail) from error

    def _failure(self, error: Exception, tail: int) -> Failure:
        script = self._script
        scripted = "" if script is None else f" with script {getattr(script, '__name__', script)}"
        failure = Failure(
            f"{type(error).__name__}: {error}\n"
            f"--- options: {self.options.describe()}\n"
            f"--- the last {tail} records, up to {self.scheduler.now:.6f} s\n"
            f"{self.trace.last(tail)}\n"
            f"--- replay: {self.options.replay()}{scripted}"
        )
        failure.what = str(failure).splitlines()[0].removeprefix("Violation: ")
        failure.kind = _kind_of(error)
        failure.at_s, failure.faults = self.scheduler.now, tuple(self.nemesis.struck)
        return failure


def _kind_of(error: Exception) -> str:
    """Return a violation's text up to its first digit, or another error's type and location."""
    if isinstance(error, Violation):
        return re.split(r"[\d\n]", str(error))[0]
    place = traceback.extract_tb(error.__traceback__)[-1]
    return f"{type(error).__name__} in {place.name}, line {place.lineno}"


def simulate(options: Options, script: Script | None = None, *, tail: int = 60) -> Outcome:
    """Run a simulation. Any error is raised as a `Failure` that includes a replay command."""
    from tests.search.sim.one_host import OneHost  # it imports this module

    return (OneHost if options.one_host else Simulation)(options, script).judge(tail)


@functools.cache
def clean(options: Options, script: Script | None) -> Outcome:
    """A cached `simulate`, because runs are deterministic and several tests need the same ones."""
    return simulate(options, script)


def fails_by(checker, options, script=None):
    try:
        simulate(options, script, tail=1)
    except Failure as failure:
        return failure.what.startswith(checker)
    return False
