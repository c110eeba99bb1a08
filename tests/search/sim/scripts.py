"""Scripts that replace the nemesis, to reach situations that are too rare in random runs.

A script is called once, at the start of the run, and schedules its faults. It can use `catch` to
wait for a condition. Section numbers refer to the Raft dissertation.
"""

from __future__ import annotations

from collections.abc import Callable

from folkmoot.core.errors import StorageFull
from tests.search.sim.client import SimClient
from tests.search.sim.member import Member
from tests.search.sim.network import Way
from tests.search.sim.simulation import Simulation

STEP_S = 0.002


def catch(world: Simulation, moment: Callable[[], bool], act: Callable[[], None]) -> None:
    """Poll `moment()`, and call `act` once, as soon as it returns true."""

    def look() -> None:
        if moment():
            act()
        else:
            world.scheduler.after(STEP_S, look)

    look()


def parts(world: Simulation) -> tuple[Member, list[Member]]:
    """Return the leader and a list of the other members."""
    leader = world.leader()
    assert leader is not None, "nobody leads"
    return leader, [member for member in world.members.values() if member is not leader]


def both(one: Member, other: Member) -> set[Way]:
    return {(one.name, other.name), (other.name, one.name)}


def candidate_beside_a_lease(world: Simulation) -> None:
    """Cut the link between the leader and one follower, which then campaigns (§4.2.3).

    The other follower reaches both. It must refuse its vote, because the leader's lease still
    holds.
    """

    def cut() -> None:
        leader, (lonely, _) = parts(world)
        world.network.block(both(leader, lonely))

    world.scheduler.at(2.0, cut)


def restart_beside_a_lease(world: Simulation) -> None:
    """Like `candidate_beside_a_lease`, but restart the connected follower before the vote (bug C7).

    The leader is cut off at that moment, so the restarted follower gets no further heartbeat.
    """

    def cut() -> None:
        leader, (lonely, friend) = parts(world)
        world.network.block(both(leader, lonely))

        def about_to_campaign() -> bool:
            left_s = lonely.raft.deadline() - lonely.local_now()
            return world.scheduler.now > 3.0 and 0.05 < left_s < 0.1

        def restart() -> None:
            world.network.block(both(leader, friend))
            friend.crash(power_cut=False)
            friend.start()

        catch(world, about_to_campaign, restart)

    world.scheduler.at(2.0, cut)


def answers_much_later_than_questions(world: Simulation) -> None:
    """Delay the replies to a leader's last heartbeat by about 0.35 s, then isolate it (bug C4)."""

    def hold_answers() -> None:
        leader, followers = parts(world)
        number = world.network.block((one.name, leader.name) for one in followers)

        def cut_off() -> None:
            world.network.block((leader.name, one.name) for one in followers)

        def isolate() -> None:
            world.network.block(way for one in followers for way in both(leader, one))

        world.scheduler.after(0.11, cut_off)
        world.scheduler.after(0.40, world.network.unblock, number)
        world.scheduler.after(0.42, isolate)

    world.scheduler.at(2.0, hold_answers)


def reads_beside_a_silent_majority(world: Simulation) -> None:
    """Briefly isolate the leader, so that its unconfirmed reads pile up to Raft's limit."""

    def cut() -> None:
        leader, followers = parts(world)
        number = world.network.block(way for one in followers for way in both(leader, one))
        world.scheduler.after(0.45, world.network.unblock, number)

    world.scheduler.at(1.5, cut)


def slow_leader_cut_off(world: Simulation) -> None:
    """Isolate the leader and halve its clock rate, so that it steps down late (§6.4).

    Some clients stay with it while others write through the new leader. Its reads are then stale,
    unless it confirms them with a majority.
    """

    def cut() -> None:
        leader, followers = parts(world)
        leader.clock.set_rate(0.5)
        world.network.block(way for one in followers for way in both(leader, one))

    world.scheduler.at(2.0, cut)


def move_in_the_midst_of_commands(world: Simulation) -> None:
    """Make a client change servers while only some of its commands have been applied.

    A follower with a slow disk returns no results, and its last forwarded commands stall. The
    client moves to a server that has already applied its first commands. The last commands are
    applied there before the client's retry of the first ones arrives.
    """

    def slow() -> None:
        leader, (server, other) = parts(world)
        server.disk.slow_s = 0.7
        there = [
            client
            for client in world.clients.values()
            if client.connection is not None and client.connection.member is server
        ]

        def stall() -> None:
            number = world.network.block({(server.name, leader.name)})

            def moved() -> list[SimClient]:
                return [
                    client
                    for client in there
                    if (connection := client.connection) is not None
                    and connection.member in (leader, other)
                    and connection.server is not None
                    and connection.server.session_id
                ]

            def go_on() -> None:
                held = {(client.name, name) for client in moved() for name in ("1", "2", "3")}
                held_number = world.network.block(held)
                world.network.unblock(number)
                world.scheduler.after(0.1, world.network.unblock, held_number)

            catch(world, lambda: bool(moved()), go_on)

        world.scheduler.after(0.2, stall)

    world.scheduler.at(2.0, slow)


def leader_whose_first_entry_takes_long(world: Simulation) -> None:
    """Delay a new leader's first entry, so that its commit index stays outdated (bug C1).

    The old leader has reported its last commits to clients, but not to its followers.
    """

    def crash() -> None:
        old, others = parts(world)
        world.network.block(way for one in others for way in both(old, one))

        def led() -> bool:
            leader = world.leader()
            return leader is not None and leader is not old

        def slow() -> None:
            for member in others:
                member.disk.slow_s = 0.7

        catch(world, led, slow)

    world.scheduler.at(2.0, crash)


def disks_that_run_low(world: Simulation) -> None:
    """Repeatedly take free disk space and memory below their reserves, on top of random faults.

    No disk fills up, because servers write far less during a shortage than the space that is left.
    """
    rng = world.random("room")

    def change() -> None:
        if world.is_healing:
            return
        for member in world.members.values():
            if rng.random() < 0.5:
                low = rng.random() < 0.6
                member.disk.limit(member.config.storage.reserve_bytes // 2 if low else None)
            if rng.random() < 0.3:
                member.free_memory = 100 if rng.random() < 0.5 else 1 << 40
        world.scheduler.after(rng.uniform(0.2, 2.5), change)

    world.nemesis.start()
    change()


def left_behind_while_it_compacts(world: Simulation) -> None:
    """Make a follower start a compaction just before it is sent a snapshot (bugs E3, E9).

    The follower is cut off until the leader has trimmed its log past the follower's last entry.
    """

    def cut() -> None:
        leader, (behind, other) = parts(world)
        number = world.network.block(way for one in (leader, other) for way in both(behind, one))

        def is_out_of_reach() -> bool:
            if leader.is_up and not world.is_healing:
                leader.replica.compacting.request(leader.multiplexer.index)
                leader.wake()
            return leader.raft.log.start_index > behind.raft.last_index

        def go_on() -> None:
            behind.replica.compacting.request(behind.multiplexer.index)
            behind.wake()
            world.network.unblock(number)

        catch(world, is_out_of_reach, go_on)

    world.scheduler.at(2.0, cut)


def compactions_that_lack_space(world: Simulation) -> None:
    """Repeatedly fail the next write of each running compaction. The log is unaffected."""

    def write() -> int:
        raise StorageFull("injected")

    for member in world.up:
        member.disk.housekeeping._steps = iter(write, None)
    if not world.is_healing:
        world.scheduler.after(0.3, compactions_that_lack_space, world)


def promotion_by_a_silenced_leader(world: Simulation) -> None:
    """Demote two members to learners, and later make the leader's connections drop all data.

    The second step comes just before the fault phase ends. The leader is then asked to promote the
    learners again, but cannot replicate that change.
    """

    def demote() -> None:
        leader, followers = parts(world)
        others = [one.node_id for one in followers]
        world.nemesis._change_to([leader.node_id, *others[2:]], others[:2])

    def silence() -> None:
        leader, _ = parts(world)
        assert len(leader.raft.configuration.learners) == 2
        world.nemesis.silence([*leader.connections])

    world.scheduler.at(2.0, demote)
    world.scheduler.at(world.options.duration_s - 0.01, silence)
