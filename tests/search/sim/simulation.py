"""One run: a cluster, its clients and its faults, from the options; then healing and rest.

    faults   for `duration_s`: the nemesis strikes, applications work
    healing  everything is up, all ways are open, nothing is slow; applications begin nothing new
    rest     within ten election timeouts there is a leader, a command commits, all servers have
             applied the same, and every call has ended as ok, failed or unknown; compactions end,
             logs are trimmed, and so once more for whatever is left
    ending   one last fault, and quiet for the checks of availability (`quiet_ending.py`)

A SCRIPT may take the place of the nemesis: a function that is called with the simulation when it
has begun, and schedules what it likes.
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
from tests.search.sim.trace import Trace
from tests.support.storage.nonces import watched_nonces

if TYPE_CHECKING:
    from typing import Self

Script = Callable[["Simulation"], None]
C = TypeVar("C", bound=Checker)
REGISTRY = Registry.of([*BUILTIN_MACHINES, Fragile])
OLD_RELEASE = Registry.of([*BUILTIN_MACHINES, Fragile, Till])
NEW_RELEASE = Registry.of([*BUILTIN_MACHINES, Fragile, NewTill])
REST_TIMEOUTS = 10
"""So many election timeouts after healing there is a leader and everybody has caught up."""
FOUNDING_S = 5.0
"""So much longer where the first members may have to agree on their cluster first."""
TRANSFER_S = 20.0
"""So much longer it may take where a server must be sent a snapshot."""
ENTRY_S = 0.05
"""So much longer for each entry that a server lacks: some runs send them almost one by one."""
COMPACTED_S = 40.0
"""So long after that no compaction is due or under way, and the log is trimmed."""
STEPS_PER_ENTRY = 0.5
"""So many steps longer for each entry that is not compacted yet: a step may take only two."""


@attrs.frozen
class Outcome:
    """A run without a violation."""

    options: Options
    digest: str
    events: int
    simulated_s: float
    counts: dict[str, int]


class Failure(AssertionError):
    """A run with a violation: what, how to replay it, and the last part of the trace."""

    what: str
    """The error, in one line."""
    kind: str
    """What stays the same when another run fails for the same reason."""
    at_s: float
    faults: tuple[Fault, ...]
    """What the nemesis had done until then."""


class Simulation:
    """Everything of one run."""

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
        """The machines that the cluster is founded with."""
        self.newest_registry = NEW_RELEASE if options.upgrade_rate else REGISTRY
        self.faults: set[int] = set()
        """Entries at which a machine has failed."""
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
        self._nobody = Member(self, NodeId(0), Clock(self.scheduler, 1.0, 0.0))
        """Who never answers."""
        self._make_members()

    def random(self, purpose: str) -> Random:
        """A generator for one purpose, so that no purpose disturbs another."""
        return Random(f"folkmoot {self.options.seed} {purpose}")

    def checker(self, kind: type[C]) -> C:
        """The checker of this kind."""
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
        """A server is at its address from now on."""
        address = member.config.member().client_address
        self.by_address[address] = member
        self.first_used_at.setdefault(address, self.scheduler.now)

    def left(self, member: Member) -> None:
        """A server is not any more where it was."""
        address = member.config.member().client_address
        if self.by_address.get(address) is member:  # else another one has come there
            self.by_address[address] = self._nobody

    @property
    def up(self) -> list[Member]:
        """The servers that run."""
        return [member for member in self.members.values() if member.is_up]

    def new_clock(self) -> Clock:
        rng = self._world_rng
        return Clock(self.scheduler, self.draw_rate(rng), rng.uniform(10.0, 10_000.0))

    def draw_rate(self, rng: Random) -> float:
        """A clock's rate within the spread; a wide spread goes from half to double."""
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
        """Whether the next crash takes what was not synced."""
        return self._world_rng.random() < self.options.power_cut

    def crashed(self, member: Member) -> None:
        """A server is down; it starts again, at once or later."""
        rng = self._world_rng
        if self.is_healing or rng.random() < self.options.instant_restart:
            delay_s = rng.random() * 0.03
        else:
            delay_s = rng.uniform(0.3, 3.0)
        if self.options.crash_rate and not self.is_healing and rng.random() < 0.2:
            # The power goes again while it recovers.
            member.disk.files.cut_power_at = member.disk.files.operations + rng.randint(1, 4)
        self.scheduler.after(delay_s, member.start)

    def sent_away(self, member: Member, why: Exception) -> None:
        """A server stops, as it is no member."""
        self.trace.add("sent away", member.name, str(why))
        if member is self.strangers.present:
            self.trace.count("servers sent away")
            self.strangers.leave(member)
        elif member.replica.lifecycle.founding is not None and self.strangers.may_be_heard:
            # Its directory is new, and somebody says that it lost the old one: it is started again.
            self.trace.count("new servers misled")
            member.crash(power_cut=False)
        else:
            raise Violation(f"server {member.name} was sent away: {why}")

    def start_client(self, number: int) -> None:
        """Start a client under a number, unless one lives."""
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
        """A server that has applied everything."""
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
        """Undo everything that the nemesis did."""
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
                client.crash()  # its operator gives it the new addresses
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
            # One may have led alone: then all others are sent the snapshot, and share the rate.
            patience_s = REST_TIMEOUTS * timeout_s + len(self.members) * TRANSFER_S
            self._within(patience_s, self._all_vote, "a change of members has not ended")
        if self.options.upgrade_rate:
            self._within(patience_s, self._is_upgraded, "the new version is not in force")
            is_refused = self.newcomers.is_old_release_refused
            self._within(patience_s, is_refused, "a server with the old release is not refused")
        for client in self.clients.values():
            client.application.probe()
        patience_s = REST_TIMEOUTS * timeout_s + 2 * self.options.session_timeout_s
        self._within(patience_s, self._calls_ended, "calls have not ended")
        last = [member.raft.last_index for member in self.members.values()]
        catch_up_s = (max(last) - min(last)) * ENTRY_S
        patience_s = REST_TIMEOUTS * timeout_s
        patience_s += TRANSFER_S if self.options.compacts else catch_up_s
        self._demand_level(patience_s, timeout_s)
        self._demand_compacted("servers have not compacted their logs")
        for member in self.members.values():
            self.checks.settled(member)
        if self.options.compacts:
            self._compact_everything()

    def _demand_level(self, patience_s: float, timeout_s: float) -> None:
        """All servers have applied the same.

        Where keep-alives come as often as heartbeats, followers hear of each commit only with the
        next entry, so they are never level. Then they must have what the leader had a moment ago.
        """
        if self._is_level() or self.scheduler.run(self.scheduler.now + patience_s, self._is_level):
            return
        members = self.members.values()
        newest = max(one.raft.last_index for one in members)
        self.scheduler.run(self.scheduler.now + timeout_s)
        if not all(one.is_up and one.multiplexer.index >= newest for one in members):
            text = f"servers have not caught up {patience_s:g} s after healing"
            raise Violation(f"Liveness: {text}\n{self.state()}")

    def _compact_everything(self) -> None:
        """Once more, and now up to the end: what is left of the log is what is to be kept."""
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

    def _all_vote(self) -> bool:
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

    def _is_level(self) -> bool:
        indexes = {
            (m.multiplexer.index, m.raft.last_index) if m.is_up else (0, 0)
            for m in self.members.values()
        }
        return len(indexes) == 1 and all(a == b > 0 for a, b in indexes)

    def _is_compacted(self) -> bool:
        return all(member.is_up and member.is_at_rest for member in self.members.values())

    def state(self) -> str:
        """Where everybody stands, for a failure."""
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
        """What came of it."""
        scheduler = self.scheduler
        return Outcome(
            self.options,
            self.trace.digest(),
            scheduler.events,
            scheduler.now,
            self.trace.counts,
        )

    def judge(self, tail: int = 60) -> Outcome:
        """Run to the end. Raises Failure for whatever goes wrong."""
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
    """A violation's words up to its first number; for any other error, where it was raised."""
    if isinstance(error, Violation):
        return re.split(r"[\d\n]", str(error))[0]
    place = traceback.extract_tb(error.__traceback__)[-1]
    return f"{type(error).__name__} in {place.name}, line {place.lineno}"


def simulate(options: Options, script: Script | None = None, *, tail: int = 60) -> Outcome:
    """Run to the end. Raises Failure, with the line that replays it, for whatever goes wrong."""
    from tests.search.sim.one_host import OneHost  # it imports this module

    return (OneHost if options.one_host else Simulation)(options, script).judge(tail)


@functools.cache
def clean(options: Options, script: Script | None) -> Outcome:
    """What `simulate` returns, found out once: several tests ask for the same run, which is always
    the same.
    """
    return simulate(options, script)


def fails_by(checker, options, script=None):
    try:
        simulate(options, script, tail=1)
    except Failure as failure:
        return failure.what.startswith(checker)
    return False
