"""Change, slow down and inspect the members of a cluster of replicas."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import attrs

from folkmoot.core.protocol.client_frames import FrameType, decode
from folkmoot.core.protocol.frame import FrameReader
from folkmoot.core.protocol.levels import calls_of
from folkmoot.core.raft import Configuration, Write
from folkmoot.core.raft.messages import Append
from folkmoot.core.replica.member_frames import FORWARD, decode_consensus, encode_consensus
from folkmoot.core.replica.membership.changes import MemberChanges
from folkmoot.core.replica.membership.machine_versions import MemberTypes
from folkmoot.core.state.machine import Registry
from folkmoot.core.state.resources.directory import shapes_of
from folkmoot.core.types import NodeId
from folkmoot.server.reports.members import merge
from tests.support.core.members import Members, OneMember
from tests.support.core.scratch import Log


def cluster(count: int = 3) -> Members:
    world = Members(count).with_session()
    for at in range(30):
        world.put(f"k{at}", "." * 50)
    return world


def changes(world: Members) -> MemberChanges:
    return world.elect().replica.member_changes


def present(world: Members) -> Configuration:
    return world.elect().replica.raft.configuration


def votes(world: Members, *node_ids: int) -> bool:
    found = world.elect().replica.raft
    is_committed = found.commit_index >= found.configuration.index
    return is_committed and found.configuration.voters == {*node_ids}


def begin(world: Members, ask: Callable[[], int | None]) -> None:
    """Repeat a request for a membership change until the leader starts the change."""
    while ask() is None:
        world.step()


def news(world: Members) -> list[str]:
    return [text for _, _, text in changes(world).news]


def hello(world: Members, sender: int, to: int = 1) -> list[Any]:
    """Return the decoded HELLO that `sender` would send to member `to`."""
    ((_, _, body),) = FrameReader(1 << 20).feed(
        world[sender].replica.peer_handshake.hello(NodeId(to))
    )
    return decode(FrameType.HELLO, body)


def configuration(count: int) -> Configuration:
    return Configuration.bootstrap(Members(count).configs)


def of_three(log: Log, in_force: Registry | None = None) -> MemberTypes:
    """Return the `MemberTypes` of member 1 of three, which has the machines of `log`."""
    members = MemberTypes(log.mux.directory.calls())
    calls = calls_of(shapes_of(in_force.machines)) if in_force else {}
    present = attrs.evolve(configuration(3), calls=calls)
    members.follow(NodeId(1), present, present)
    return members


def hang(world, node_id):
    """Stop a member's syncs. Returns a function that resumes them."""
    world[node_id].write = lambda: None
    return lambda: delattr(world[node_id], "write")


def fill(world, node_id):
    """Have a member treat every append as a heartbeat. Returns a function that ends this."""

    def without_entries(one):
        if one.target == node_id and one.frame_type < FORWARD:
            message = decode_consensus(one.frame_type, one.body)
            if isinstance(message, Append):
                frame = encode_consensus(attrs.evolve(message, batches=()))
                ((_, _, body),) = FrameReader(1 << 20).feed(frame)
                return [attrs.evolve(one, body=body)]
        return [one]

    world.pass_on = without_entries
    return lambda: setattr(world, "pass_on", lambda one: [one])


def followers(world):
    return [n for n in world.members if n != world.leader_id]


def view(world):
    said = [(f"c{one.node_id}:1", one.replica.report.status(world.now)) for one in world.up]
    return merge(world.leader.replica.report.status(world.now)["members"], said)


def slow_down(member: OneMember, sync_s: float) -> None:
    """Make each sync take `sync_s`. Writes that arrive meanwhile wait for the next sync."""
    syncing: list[Write] = []
    done_at = 0.0

    def write() -> None:
        nonlocal syncing, done_at
        now, desk = member.world.now, member.desk
        if syncing and now >= done_at:
            member.replica.durable(desk.store.commit(syncing), now)
            syncing = []
        if not syncing:
            syncing, desk.writes, done_at = desk.writes, [], now + sync_s

    member.write = write  # type: ignore[method-assign]
