"""Which certificate may speak as which member. With real TLS: e2e/test_member_certificates.py."""

from __future__ import annotations

from typing import Any

import pytest

from folkmoot.core.errors import ConfigError, NotAMember, RemoteProtocolError
from folkmoot.core.protocol.codec import pack
from folkmoot.core.types import NodeId
from tests.support.core.members import Members
from tests.support.replica.membership import hello


def certified() -> Members:
    """Three members whose certificates are in the log."""
    world = Members()
    world.start()
    for one in world.up:
        one.replica.peer_handshake.present(f"node/{one.node_id}")
    for one in world.up:
        one.greet()
    world.run(3.0)
    assert world[1].replica.raft.configuration.certificate_of(NodeId(2)) == "node/2"
    return world


def hear(world: Members, fields: list[Any], identity: str) -> bool:
    return world[1].replica.peer_handshake.heard_hello(pack(fields), identity).is_up


def test_a_server_does_not_start_with_the_certificate_of_another() -> None:
    with pytest.raises(ConfigError, match="member 1 is registered as node/1"):
        certified()[1].replica.peer_handshake.present("node/2")


def test_a_member_speaks_only_as_itself() -> None:
    world = certified()
    assert hear(world, hello(world, 2), "node/2")
    with pytest.raises(RemoteProtocolError, match="node/3 claims to be 'node/2'"):
        hear(world, hello(world, 2), "node/3")
    fields = hello(world, 3)
    fields[3] = 2
    with pytest.raises(RemoteProtocolError, match="member 2, which is registered as node/2"):
        hear(world, fields, "node/3")


def test_an_unknown_member_is_believed_only_while_no_leader_could_tell_of_it() -> None:
    world = certified()
    greeting = world[1].replica.peer_handshake
    with pytest.raises(RemoteProtocolError, match="no such member is known here"):
        greeting.check_certificate(NodeId(4), "node/4")
    greeting.check_certificate(NodeId(4), None)
    world[2].kill()
    world[3].kill()
    world.run(5.0)
    greeting.check_certificate(NodeId(4), "node/4")


def test_the_certificate_of_a_removed_member_is_good_for_nothing() -> None:
    world = certified()
    gone = 3 if world.leader_id == 2 else 2
    fields, name, replica = hello(world, gone), f"node/{gone}", world.leader.replica
    replica.member_changes.remove(world.now, gone, replica.raft.configuration.index, is_forced=True)
    world.run(1.0)
    with pytest.raises(NotAMember, match=f"member {gone} has been removed"):
        hear(world, fields, name)
    with pytest.raises(RemoteProtocolError, match="it belongs to a member that was removed"):
        world[1].replica.peer_handshake.check_certificate(NodeId(4), name)
    fields[2] = b"another cluster."
    with pytest.raises(RemoteProtocolError, match="is the name of a member that was removed"):
        hear(world, fields, name)


def test_a_good_certificate_does_not_make_a_member_of_another_cluster_one_of_ours() -> None:
    world = certified()
    fields = hello(world, 2)
    fields[2] = b"another cluster."
    with pytest.raises(RemoteProtocolError, match="member 2 belongs to cluster"):
        hear(world, fields, "node/2")
