"""The nemesis injects random faults at the rates in the options, and later undoes them.

Many faults prefer the leader, where they do the most harm. Membership changes and disk losses also
inspect the cluster, so that they never destroy a quorum.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import TYPE_CHECKING

from folkmoot.core.errors import FolkmootError, StorageFull
from folkmoot.core.raft import Configuration, Role
from folkmoot.core.types import NodeId
from tests.search.sim.network import Way
from tests.search.sim.options import Fault, Options
from tests.support.core.known import known_by

if TYPE_CHECKING:
    from tests.search.sim.client import SimClient
    from tests.search.sim.links import Connection
    from tests.search.sim.member import Member
    from tests.search.sim.peer_link import PeerLink
    from tests.search.sim.simulation import Simulation

POINTS = ("after a send", "before a sync", "after a sync")
COMPACTING = ("between steps", "inside a step", "inside an install")
NEAR = 20
"""A member is made a voter only if its log is at most this many entries behind the leader's."""


class SeekableRandom(random.Random):
    """A random generator that can jump to any position in its stream.

    A replayed fault thus draws the same values even if the shrinker has removed earlier faults.
    """

    def __init__(self, source: random.Random) -> None:
        self._beginning = source.getstate()
        self.seek(0)

    def seek(self, position: int) -> None:
        """Move to a position in the random stream, counted in 32-bit words."""
        self.setstate(self._beginning)
        self.position = 0
        self.getrandbits(32 * position)

    def getrandbits(self, k: int, /) -> int:
        self.position += (k + 31) // 32
        return super().getrandbits(k)

    def random(self) -> float:
        self.position += 2
        return super().random()


class Nemesis:
    """Schedules the faults of one run, and records them in `struck` for the shrinker."""

    def __init__(self, world: Simulation, rng: random.Random) -> None:
        self.world = world
        self.rng = SeekableRandom(rng)
        self.struck: list[Fault] = []
        self._acts = faults_of(world.options)
        self._rate = 0.0
        for rate, _ in self._acts:  # not `sum`, whose rounding changed in Python 3.12
            self._rate += rate
        self.is_over = False

    def start(self) -> None:
        faults = self.world.options.faults
        if faults is not None:
            for fault in faults:
                self.world.scheduler.at(fault.at_s, self._replay_fault, fault)
        elif self._rate:
            self._later()

    def _later(self) -> None:
        self.world.scheduler.after(self.rng.expovariate(self._rate), self._strike)

    def _strike(self) -> None:
        if self.is_over:
            return
        self._later()
        (act,) = self.rng.choices([act for _, act in self._acts], [rate for rate, _ in self._acts])
        self._do(act)

    def _replay_fault(self, fault: Fault) -> None:
        for _, act in self._acts:
            if act.__name__ == fault.kind and not self.is_over:
                self.rng.seek(fault.position)
                self._do(act)

    def _do(self, act: Callable[[Nemesis], None]) -> None:
        self.struck.append(Fault(act.__name__, self.world.scheduler.now, self.rng.position))
        act(self)

    # -- choosing a victim ---------------------------------------------------------------------

    def _victim(self) -> Member | None:
        """Pick a running server, with a preference for leaders. Return None if all are down."""
        up = [member for member in self.world.members.values() if member.is_up]
        if not up:
            return None
        leading = [member for member in up if member.raft.role is Role.LEADER]
        return self.rng.choice(leading if leading and self.rng.random() < 0.5 else up)

    def _pick_client(self) -> SimClient | None:
        living = [client for client in self.world.clients.values() if client.is_alive]
        return self.rng.choice(living) if living else None

    # -- servers -------------------------------------------------------------------------------

    def crash(self) -> None:
        """Crash a server now, or arm a crash at a later step or file operation."""
        member = self._victim()
        if member is None:
            return
        kind = self.rng.random()
        if kind < 0.3:
            member.crash(power_cut=self.world.power_cut())
        elif kind < 0.65:
            member.strike = self.rng.choice(POINTS)
        elif kind < 0.9 and self.world.options.compacts:
            member.strike = self.rng.choice(COMPACTING)
        else:
            member.disk.cut_power_soon(4)

    def blackout(self) -> None:
        """Cut the power of all servers."""
        self.world.trace.count("blackouts")
        for member in self.world.up:
            member.crash(power_cut=True)

    def take_memory(self) -> None:
        """Make a server's host report almost no free memory for a while."""
        member = self._victim()
        if member is not None:
            member.free_memory = self.rng.randint(0, 1 << 15)
            self.world.trace.count("low memories")
            self.world.trace.add("low memory", member.name, member.free_memory)
            self.world.scheduler.after(2 * self._fault_s(), setattr, member, "free_memory", 1 << 40)

    def stop(self) -> None:
        """Ask a server to stop gracefully."""
        member = self._victim()
        if member is not None and not member.is_paused:
            member.stop()

    def upgrade(self) -> None:
        """Restart a server with the new release, or sometimes roll an upgraded server back."""
        is_back = self.rng.random() < 0.2
        ready = [one for one in self.world.up if one.replica.lifecycle.founding is None]
        ready = [one for one in ready if one.has_new_release == is_back]
        if ready:
            member = self.rng.choice(ready)
            member.install_release(is_new=not is_back)
            if self.rng.random() < 0.5:
                member.stop()
            else:
                member.crash(power_cut=self.world.power_cut())

    def pause(self) -> None:
        """Suspend a server for a random time, which may exceed the election timeout."""
        member = self._victim()
        if member is not None and not member.is_paused:
            self.world.trace.count("pauses")
            member.pause()
            self.world.scheduler.after(self._fault_s(), member.resume)

    def transfer(self) -> None:
        """Ask the leader to transfer leadership, to a random member or to one of its choice."""
        for member in self.world.members.values():
            if member.is_up and not member.is_paused and member.raft.role is Role.LEADER:
                others = [node_id for node_id in self.world.members if node_id != member.node_id]
                target = self.rng.choice([None, *others])
                try:
                    member.raft.transfer_leadership(target, member.local_now())
                except FolkmootError:
                    return
                self.world.trace.add("transfer", member.name, str(target or "anybody"))
                member.wake()
                return

    def change_members(self) -> None:
        """Ask the leader to change to a random set of voters and learners."""
        if self.world.newcomers.is_awaited:
            return  # a lost disk has not been replaced yet
        ids = list(self.world.members)
        self.rng.shuffle(ids)
        voting = self.rng.randint(1, len(ids))
        others = len(ids) if self.world.options.greets else self.rng.randint(0, 2)
        # The identity handshake stops a removed member from rejoining, so remove members only in
        # runs without it. Otherwise all non-voters become learners.
        self._change_to(ids[:voting], ids[voting : voting + others])

    def stranger(self) -> None:
        """Start a server of another cluster at a member's address."""
        self.world.strangers.come()

    def move(self) -> None:
        """Restart a server at different addresses."""
        member = self._victim()
        if member is not None and not self.world.newcomers.is_awaited:
            self.world.strangers.move(member)

    def lose_disk(self) -> None:
        """Destroy a server's disk, and replace the server with one that has a new ID.

        This needs at least three voters, and all members running with the same committed
        configuration. Losing two of three copies could lose data.
        """
        members, leader = list(self.world.members.values()), self.world.leader()
        if leader is None or self.world.newcomers.is_awaited:
            return
        present = leader.raft.configuration
        if (
            len(present.voters) < 3
            or present.is_joint
            or not all(one.is_up and one.raft.configuration == present for one in members)
        ):
            return
        if leader.raft.commit_index >= present.index:
            self.world.trace.count("disks lost")
            self.world.newcomers.replace(self.rng.choice(members))

    def restore_members(self) -> None:
        """Make all members voters. Retry until that commits, as a new leader may lack the entry."""
        leader = self.world.leader()
        present = None if leader is None else leader.raft.configuration
        if leader is None or present is None or present.voters != self.world.members.keys():
            self._change_to(list(self.world.members), [])
        elif leader.raft.commit_index >= present.index:
            return
        self.world.scheduler.after(0.1, self.restore_members)

    def _change_to(self, voters: list[NodeId], learners: list[NodeId]) -> None:
        """Ask the leader for a membership change, unless it would change nothing.

        A needless entry would lengthen the log that lagging members must fetch. Requested voters
        that lag become learners instead, because they would delay commits. Returning members whose
        release is too old are left out. Nothing happens if there is no running leader, if all
        requested voters lag, or if the leader rejects the change.
        """
        leader = self.world.leader()
        if leader is None or leader.is_paused:
            return
        raft, lacking = leader.raft, leader.replica.member_changes.lacking
        # A returning member must pass the same release check as a joining one.
        away = {
            i: one for i, one in self.world.members.items() if i not in raft.configuration.members
        }
        refused = {i for i, one in away.items() if lacking(*known_by(one.release))}
        self.world.newcomers.back_with_new_release |= {
            i for i in (*voters, *learners) if i in away and away[i].has_new_release
        }
        voters, learners = ([i for i in ids if i not in refused] for ids in (voters, learners))
        followers = raft.status()["progress"]
        reached = {int(i): int(one["match_index"]) for i, one in followers.items()}
        reached[leader.node_id] = raft.last_index
        near = [i for i in voters if reached.get(i, 0) >= raft.last_index - NEAR]
        if not near:
            return
        members, present = [*voters, *learners], raft.configuration
        infos = {node_id: self.world.members[node_id].info for node_id in members}
        if self.world.options.greets:
            infos |= present.members
        target = Configuration(
            voters=frozenset(near),
            learners=frozenset(members) - frozenset(near),
            members=infos,
        )
        if (present.voters, present.learners) == (target.voters, target.learners):
            return
        try:
            raft.change_members(target, raft.configuration.index, leader.local_now())
        except FolkmootError:
            return
        self.world.trace.add("members", leader.name, sorted(near), sorted(target.learners))
        self.world.trace.count("changes of members")
        leader.wake()

    def change_clock(self) -> None:
        """Let a server's or a client's clock run at another rate."""
        spread = self.world.options.clock_spread
        everybody: list[Member | SimClient] = [
            *self.world.members.values(),
            *self.world.clients.values(),
        ]
        somebody = self.rng.choice(everybody)
        somebody.clock.set_rate(self.world.draw_rate(self.rng))
        if spread:
            self.world.trace.count("clock changes")
        somebody.wake()

    def jump_wall_clock(self) -> None:
        """Set a server's wall clock forward or back, by seconds or by a day."""
        member = self._victim()
        if member is not None:
            member.wall_offset_s += self.rng.choice((-86_400, -3, 3, 86_400))
            self.world.trace.count("wall clock jumps")
            member.wake()

    # -- disks ---------------------------------------------------------------------------------

    def slow_disk(self) -> None:
        """Let a server's syncs take long for a while."""
        member = self._victim()
        if member is not None:
            self.world.trace.count("slow disks")
            member.disk.slow_s = self.rng.choice((0.02, 0.2, 0.7))
            self.world.trace.add("slow disk", member.name, member.disk.slow_s)

            def quick() -> None:
                member.disk.slow_s = 0.0

            self.world.scheduler.after(self._fault_s(), quick)

    def hang_disk(self) -> None:
        """Let no sync return for seconds: on one server, or sometimes on all."""
        member = self._victim()
        if member is not None:
            until = self.world.scheduler.now + self.rng.uniform(2.0, 8.0)
            for one in self.world.up if self.rng.random() < 0.2 else [member]:
                self.world.trace.add("hung disk", one.name, until)
                one.disk.hung_until = max(one.disk.hung_until, until)

    def fail_disk(self) -> None:
        """Fail an upcoming write or sync on a server.

        If the log is affected, the server must stop. It can survive a full disk in some background
        work: a compaction, for example, is only aborted.
        """
        member = self._victim()
        if member is not None:
            operation = self.rng.choice(("write", "sync"))
            error = StorageFull("the disk is full") if self.rng.random() < 0.5 else None
            member.disk.files.fail(operation, self.rng.randint(1, 3), error)
            self.world.trace.add("failing disk", member.name, operation)

    def fill_disk(self) -> None:
        """Leave almost no free space on a server's disk for a while."""
        member = self._victim()
        if member is not None:
            free_bytes = self.rng.randint(0, 1 << 13)
            member.disk.limit(free_bytes)
            self.world.trace.add("full disk", member.name, free_bytes)
            self.world.scheduler.after(self._fault_s(), member.disk.limit, None)

    # -- compaction ----------------------------------------------------------------------------

    def want_snapshot(self) -> None:
        """Request a snapshot at a server's applied index, as a backup does."""
        member = self._victim()
        if member is not None and not member.is_paused:
            self.world.trace.add("want", member.name, member.multiplexer.index)
            member.replica.compacting.request(member.multiplexer.index)
            member.wake()

    def send_away(self) -> None:
        """Crash a server, and keep it down for several seconds."""
        member = self._victim()
        if member is not None:
            self.world.trace.count("long absences")
            member.away_until = self.world.scheduler.now + self.rng.uniform(2.0, 6.0)
            member.crash(power_cut=self.world.power_cut())

    # -- network -------------------------------------------------------------------------------

    def partition(self) -> None:
        """Partition the network for a while, in one of five shapes."""
        names = [member.name for member in self.world.members.values()]
        self.rng.shuffle(names)
        leader = self.world.leader()
        if leader is not None and self.rng.random() < 0.5:
            names.remove(leader.name)
            names.insert(0, leader.name)
        shape = self.rng.choice((isolate_one, halves, bridge, ring, at_random))
        ways = shape(names, self.rng)
        for client in self.world.clients.values():
            if self.rng.random() < 0.3:  # the client reaches only the servers that `reached` does
                reached = self.rng.choice(names)
                cut_off = [name for name in names if (reached, name) in ways]
                ways |= {way for name in cut_off for way in both(client.name, name)}
        self._block(ways, shape.__name__)

    def one_way(self) -> None:
        """Block one direction: all peer traffic from a server, all to it, or a single link."""
        names = [member.name for member in self.world.members.values()]
        one, other = self.rng.sample(names, 2)
        leader = self.world.leader()
        if leader is not None and self.rng.random() < 0.5:
            one = leader.name
        ways = {(one, name) for name in names if name != one}
        if self.rng.random() < 0.5:
            ways = {(receiver, sender) for sender, receiver in ways}
        if self.rng.random() < 0.5:
            ways = {(one, other)} if one != other else ways
        self.world.trace.count("one-way blocks")
        self._block(ways, "one way")

    def _block(self, ways: set[Way], shape: str) -> None:
        world = self.world
        world.trace.count("partitions")
        world.trace.add("block", shape, str(sorted(ways)))
        number = world.network.block(ways)
        world.scheduler.after(self._fault_s(), self._unblock, number)

    def _unblock(self, number: int) -> None:
        self.world.trace.add("unblock", number)
        self.world.network.unblock(number)

    def delay_network(self) -> None:
        """Add 20, 60 or 150 ms to the one-way latency, for 3 to 12 seconds.

        The default timeouts are meant to tolerate 60 ms.
        """
        delay_s, duration_s = self.rng.choice((0.02, 0.06, 0.15)), self.rng.uniform(3.0, 12.0)
        self.world.trace.add("delay", delay_s, duration_s)
        self.world.network.add_delay(delay_s, duration_s)

    def break_connection(self) -> None:
        member = self._victim()
        if member is not None:
            self.world.trace.count("links broken")
            self.world.trace.add("break", member.name)
            self.rng.choice(member.connections).breaks()

    def silence_connections(self) -> None:
        """Make about a tenth, about half, or all of the connections silently drop their data."""
        share = self.rng.choice((0.1, 0.5, 1.0))
        connections = [one for member in self.world.up for one in member.connections]
        self.silence([one for one in connections if self.rng.random() < share])

    def silence(self, connections: list[PeerLink | Connection]) -> None:
        """Make these connections silently drop all data, even after the fault phase has ended."""
        self.world.trace.count("connections silenced", len(connections))
        self.world.trace.add("silence", len(connections))
        for connection in connections:
            connection.silence()

    # -- clients -------------------------------------------------------------------------------

    def crash_client(self) -> None:
        """Crash a client, and start its replacement later."""
        client = self._pick_client()
        if client is not None:
            client.crash()
            self.world.scheduler.after(self._fault_s(), self.world.start_client, client.number)

    def pause_client(self) -> None:
        """Suspend a client for a random time, which may exceed its session timeout."""
        client = self._pick_client()
        if client is not None and not client.is_paused:
            client.pause()
            self.world.scheduler.after(2 * self._fault_s(), client.resume)

    def _fault_s(self) -> float:
        """Draw the duration of a fault, from 0.05 to 3 seconds."""
        return self.rng.choice((0.1, 0.6, 2.0)) * (0.5 + self.rng.random())


def faults_of(options: Options) -> list[tuple[float, Callable[[Nemesis], None]]]:
    """Return the faults that these options have, each with its rate."""
    rates: list[tuple[float, Callable[[Nemesis], None]]] = [
        (options.crash_rate, Nemesis.crash),
        (options.partition_rate, Nemesis.partition),
        (options.one_way_rate, Nemesis.one_way),
        (options.break_rate, Nemesis.break_connection),
        (options.pause_rate, Nemesis.pause),
        (options.transfer_rate, Nemesis.transfer),
        (options.stop_rate, Nemesis.stop),
        (options.member_rate, Nemesis.change_members),
        (options.member_rate / 2, Nemesis.lose_disk),
        (options.mix_up_rate / 2, Nemesis.stranger),
        (options.mix_up_rate / 2, Nemesis.move),
        (options.clock_change_rate, Nemesis.change_clock),
        (options.slow_disk_rate, Nemesis.slow_disk),
        (options.disk_failure_rate, Nemesis.fail_disk),
        (options.full_disk_rate, Nemesis.fill_disk),
        (options.want_rate, Nemesis.want_snapshot),
        (options.away_rate, Nemesis.send_away),
        (options.client_crash_rate, Nemesis.crash_client),
        (options.client_pause_rate, Nemesis.pause_client),
        (options.upgrade_rate, Nemesis.upgrade),
        (options.blackout_rate, Nemesis.blackout),
        (options.memory_rate, Nemesis.take_memory),
        (options.wall_jump_rate, Nemesis.jump_wall_clock),
        (options.delay_rate, Nemesis.delay_network),
        (options.hung_disk_rate, Nemesis.hang_disk),
        (options.silence_rate, Nemesis.silence_connections),
    ]
    return [(rate, act) for rate, act in rates if rate]


def both(one: str, other: str) -> set[Way]:
    return {(one, other), (other, one)}


def isolate_one(names: list[str], rng: random.Random) -> set[Way]:
    """Cut the first server off from all others."""
    return {way for name in names[1:] for way in both(names[0], name)}


def halves(names: list[str], rng: random.Random) -> set[Way]:
    """Split the servers into two sides, with the first server on the smaller one."""
    size = rng.randint(1, len(names) // 2)
    return {way for a in names[:size] for b in names[size:] for way in both(a, b)}


def bridge(names: list[str], rng: random.Random) -> set[Way]:
    """Split the servers into two sides, both of which still reach the first server."""
    middle = (len(names) + 1) // 2
    left, right = names[1:middle], names[middle:]
    return {way for a in left for b in right for way in both(a, b)}


def ring(names: list[str], rng: random.Random) -> set[Way]:
    """Let each server reach only its two neighbours. With three servers, cut one pair."""
    if len(names) == 3:
        return both(names[0], names[1])
    count = len(names)
    return {
        way
        for i in range(count)
        for j in range(i + 1, count)
        if (j - i) % count not in (1, count - 1)
        for way in both(names[i], names[j])
    }


def at_random(names: list[str], rng: random.Random) -> set[Way]:
    """Block each direction of each link independently."""
    return {(a, b) for a in names for b in names if a != b and rng.random() < 0.4}
