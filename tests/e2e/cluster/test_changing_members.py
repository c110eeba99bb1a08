"""Servers with links, in one process: the links follow the members."""

from __future__ import annotations

from unittest import mock

import anyio
import attrs
import pytest

from folkmoot.core.config import JoinConfig, Member, NodeConfig
from folkmoot.core.errors import ConfigError, NotAMember, StorageError
from folkmoot.core.protocol.client_frames import FrameType
from folkmoot.core.protocol.codec import pack
from folkmoot.core.protocol.identity import Identity
from folkmoot.core.protocol.log_write import HardState
from folkmoot.core.types import NodeId
from folkmoot.primitives.data.counter import Counter
from folkmoot.server import joining
from folkmoot.server.node import Node
from folkmoot.server.storage.metadata.hard_state import HardStateFile
from folkmoot.transport.memory import MemoryTransport
from tests.support.core.sample_machines import Account, Swapped
from tests.support.nodes import (
    QUICK,
    MemoryNodes,
    abandon,
    config_of,
    has_settled,
    machines,
    remove,
    voters,
)
from tests.support.polling import until
from tests.support.storage.faulty_files import FaultyFiles

__all__ = ["machines"]  # fixtures


async def test_a_cluster_grows_from_one_and_moves_to_other_machines(machines: MemoryNodes) -> None:
    """A client that was given only the first machine goes along."""
    first = await machines.start(1)
    client = await machines.client(1)
    counter = Counter(client.resource("hits", "counter"))
    assert await counter.add(1) == 1
    nodes = [await machines.start(number, "m1:2") for number in (2, 3, 4)]
    await until(lambda: voters(first) == [1, 2, 3, 4])
    assert await counter.add(1) == 2
    await until(lambda: remove([first, *nodes], 1), 20)  # through whichever node leads
    await first.wait_stopped()
    assert isinstance(first.failed, NotAMember)
    await until(lambda: voters(nodes[0]) == [2, 3, 4])
    assert await counter.add(1, timeout=10) == 3
    await until(lambda: sorted(nodes[0].server.peers.links) == [3, 4])


@pytest.mark.parametrize("address", ["m1:1", "peer-1:1"])
async def test_a_cluster_that_was_embedded_dials_only_real_addresses(
    machines: MemoryNodes, monkeypatch: pytest.MonkeyPatch, address: str
) -> None:
    """An embedded node is registered at "peer-1:1", but a server can really have that address."""
    dialed, connect = set(), MemoryTransport.connect

    def recording(transport, address, *args, **options):
        dialed.add(address)
        return connect(transport, address, *args, **options)

    def with_address(number, join):
        config = config_of(number, join)
        return attrs.evolve(config, peer_address=address) if number == 1 else config

    machines.disks[1] = FaultyFiles()
    async with (
        MemoryTransport(machines.network, "m1") as transport,
        Node(NodeConfig(), transport=transport, files=machines.disks[1]) as embedded,
    ):
        # A backup compacts the log, so that the next member starts from a snapshot.
        await until(lambda: embedded.status()["applied_index"])
        request = "snapshot_begin", embedded.status()["applied_index"]
        await joining.ask_server(transport, embedded.client_address, request)
        await until(lambda: embedded.status()["storage"]["compaction_index"])
    monkeypatch.setattr("tests.support.nodes.config_of", with_address)
    monkeypatch.setattr(MemoryTransport, "connect", recording)
    await machines.start(1)
    second = await machines.start(2, "m1:2")
    await until(lambda: has_settled(second, [1, 2]))
    await machines.stop(1)
    await until(lambda: second.status()["dead_links"])
    assert second.server.peers.links[NodeId(1)].addresses == (address,)
    await machines.start(1)
    await until(lambda: not second.status()["dead_links"])
    assert dialed == {address, "m1:2", "m2:1"}


async def test_a_client_beside_a_reader_does_everything_there(machines: MemoryNodes) -> None:
    first = await machines.start(1)
    reader = await machines.start(2, "m1:2", votes=False)
    client = await machines.client(2, prefer_leader=False)
    counter = Counter(client.resource("hits", "counter"))
    assert await counter.add(1) == 1
    assert await counter.get() == 1
    assert await counter.get(consistency="sequential") == 1
    assert [len(one.server.replica.table.by_session) for one in (first, reader)] == [0, 1]
    assert voters(first) == [1]


async def test_a_server_that_has_moved_is_found_although_another_one_is_down(
    machines: MemoryNodes,
) -> None:
    """Reproduces a cluster without a leader: nobody could agree on where the moved server is."""
    await machines.start(1)
    second = await machines.start(2, "m1:2")
    third = await machines.start(3, "m1:2")
    await until(lambda: all(has_settled(one, [1, 2, 3]) for one in (second, third)))
    await machines.stop(1, 3)
    moved = await machines.start(4, disk=3)
    await until(lambda: any(one.status()["role"] == "leader" for one in (second, moved)))
    await until(lambda: "m4:1" in [one["peer_address"] for one in second.status()["members"]])


async def test_a_server_that_has_begun_alone_by_mistake_does_not_go_on_so(
    machines: MemoryNodes,
) -> None:
    """Reproduces a newcomer that had been started without --join, and led a cluster of its own."""
    nodes = [await machines.start(number) for number in (1, 2)]
    await until(lambda: all(has_settled(one, [1]) for one in nodes))
    await machines.stop(2)
    config, files = config_of(2, JoinConfig(addresses="m1:2")), machines.disks[2]
    async with MemoryTransport(machines.network, "m2") as transport:
        with pytest.raises(NotAMember, match="to join, use an empty data directory"):
            async with Node(config, transport=transport, files=files):
                pass


async def test_a_joiner_that_never_heard_from_a_leader_rejoins_with_a_new_id(
    machines: MemoryNodes,
) -> None:
    first = await machines.start(1)
    await until(lambda: has_settled(first, [1]))
    first.server.peers._ensure_link = lambda node_id, address: None  # type: ignore[method-assign]
    await machines.start(2, "m1:2")
    await machines.stop(2, 1)
    first = await machines.start(1)
    second = await machines.start(2, "m1:2")
    await until(lambda: has_settled(first, [1, second.status()["node_id"]]))
    assert second.status()["node_id"] == 3


@pytest.mark.rotating
@pytest.mark.parametrize(
    ("meanwhile", "node_id"), [("nothing", 2), ("given up", 3), ("moved", 3), ("address gone", 2)]
)
async def test_a_joiner_with_a_term_but_no_data_can_join_after_a_restart(
    machines: MemoryNodes, meanwhile: str, node_id: int
) -> None:
    """Reproduces newcomers that could never join from their directories."""
    first = await machines.start(1)
    await until(lambda: has_settled(first, [1]))
    first.server.peers._ensure_link = lambda node_id, address: None  # type: ignore[method-assign]
    await machines.start(2, "m1:2")
    await machines.stop(2, 1)
    HardStateFile.load(machines.disks[2]).replace(HardState(1))
    first = await machines.start(1)
    if meanwhile == "given up":
        await abandon(first)
    join = "m9:2" if meanwhile == "address gone" else "m1:2"
    with anyio.fail_after(20):
        second = await machines.start(5 if meanwhile == "moved" else 2, join, disk=2)
    await until(lambda: has_settled(first, [1, node_id]))
    assert second.failed is None


async def test_an_abandoned_joiner_retries_until_the_cluster_is_back(
    machines: MemoryNodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Reproduces one that went on under its old id: after a while, or after a health check."""
    first = await machines.start(1)
    await until(lambda: has_settled(first, [1]))
    first.server.peers._ensure_link = lambda node_id, address: None  # type: ignore[method-assign]
    await machines.start(2, "m1:2")
    await machines.stop(2)
    HardStateFile.load(machines.disks[2]).replace(HardState(1))
    await abandon(first)
    await machines.stop(1)
    asked = mock.AsyncMock(wraps=joining.ask_server)
    monkeypatch.setattr(joining, "ask_server", asked)
    machines.tasks.start_soon(machines.start, 2, "m1:2")
    await until(lambda: asked.call_count)
    async with MemoryTransport(machines.network, "probe") as probe:
        await probe.connect("m2:1", mock.Mock(), frame_bytes_max=1)
        before = asked.call_count
        await until(lambda: asked.call_count > before + 2)
    again = await machines.start(1)
    await until(lambda: has_settled(again, [1, 3]))


async def test_only_a_member_that_calls_a_newcomer_by_its_id_ends_its_asking() -> None:
    callers, link = (
        joining._GreetingListener(Identity(b"directory", NodeId(2), b"", b"ours")),
        mock.Mock(),
    )
    callers.accept(link).on_closed(link, "a health check only connects")
    strangers: list[list[object]] = [
        ["client", b"ours", 0, {"to": 2}],
        ["peer", b"theirs", 1, {"to": 2}],
        ["peer", b"ours", 1, {"to": 3}],
        ["peer", b"ours", 1, "an older release"],
        ["too short"],
    ]
    for hello in [*strangers, ["peer", b"ours", 1, {"to": 2}]]:
        assert not callers.greeted.is_set()
        callers.accept(link).on_frames(link, [(FrameType.HELLO, 0, pack([2, *hello]))])
    assert callers.greeted.is_set()


async def test_a_copy_of_a_directory_does_not_run_beside_the_first(machines: MemoryNodes) -> None:
    first = await machines.start(1)
    second = await machines.start(2, "m1:2")
    third = await machines.start(3, "m1:2")
    await until(lambda: has_settled(first, [1, 2, 3]))
    machines.disks[9] = FaultyFiles(machines.disks[2].contents())  # type: ignore[attr-defined]
    copy = await machines.start(9)
    await copy.wait_stopped()
    assert "member 2 is running already" in str(copy.failed)
    assert [one.failed for one in (first, second, third)] == [None] * 3


@pytest.mark.rotating
@pytest.mark.parametrize("disks_of", [(2, 3, 1), (2, 1, 3)])
async def test_disks_that_have_changed_places_find_each_other(
    machines: MemoryNodes, disks_of: tuple[int, int, int]
) -> None:
    """Reproduces three servers that were all up, and never had a leader; and two that never spoke
    to each other again.
    """
    first = await machines.start(1)
    for number in (2, 3):
        await machines.start(number, "m1:2")
    await until(lambda: has_settled(first, [1, 2, 3]))
    await machines.stop(1, 2, 3)
    disks = machines.disks.copy()
    nodes = []
    for number, was in enumerate(disks_of, 1):
        machines.disks[number] = disks[was]
        nodes.append(await machines.start(number))
    await until(lambda: any(node.status()["role"] == "leader" for node in nodes))
    client = await machines.client(1)
    assert await Counter(client.resource("hits", "counter")).add(1, timeout=10) == 1
    wanted = {f"m{number}:1": was for number, was in enumerate(disks_of, 1)}
    await until(
        lambda: (
            wanted == {one["peer_address"]: one["node_id"] for one in nodes[0].status()["members"]}
        )
    )


async def test_a_client_that_connects_during_founding_learns_the_cluster_id(
    machines: MemoryNodes,
) -> None:
    """Reproduces a program that went on in another cluster, as it had never heard of its own."""
    node = await machines.start(1)
    client = await machines.client(1)
    await Counter(client.resource("hits", "counter")).add(1, timeout=10)
    known = client.core.connector.addresses.cluster.id
    assert known == node.server.replica.cluster_id != b""


async def test_a_server_that_names_only_itself_or_cannot_listen_does_not_join(
    machines: MemoryNodes,
) -> None:
    """Reproduces members that never came: a majority counted them."""
    first = await machines.start(1)
    await until(lambda: first.status()["role"] == "leader")
    async with MemoryTransport(machines.network, "m2") as transport:
        itself = Node(
            config_of(2, JoinConfig(addresses="m2:2")), transport=transport, files=FaultyFiles()
        )
        with pytest.raises(ConfigError, match="names only this server itself"):
            async with itself:
                pass
        taken = config_of(2, JoinConfig(addresses="m1:2"))
        taken = attrs.evolve(taken, client_listen="m1:2")
        with pytest.raises(ConfigError, match="cannot listen on m1:2"):
            async with Node(taken, transport=transport, files=FaultyFiles()):
                pass
    assert voters(first) == [1]
    assert len(first.status()["members"]) == 1


async def test_the_last_of_a_moved_cluster_starts_although_another_one_is_where_it_joined(
    machines: MemoryNodes,
) -> None:
    """Reproduces a server that asked to have the only data removed."""
    first = await machines.start(1)
    second = await machines.start(2, "m1:2")
    await until(lambda: has_settled(first, [1, 2]))
    await until(lambda: remove([first, second], 1))
    await until(lambda: has_settled(second, [2]) and 1 not in machines.scopes)
    await machines.stop(2)
    machines.disks[1] = FaultyFiles()
    another = await machines.start(1)
    await until(lambda: another.status()["role"] == "leader")
    second = await machines.start(2, "m1:2")
    await until(lambda: second.status()["role"] == "leader")


async def test_a_disk_is_not_started_as_another_member_of_the_list(machines: MemoryNodes) -> None:
    first = await machines.start(1)
    await machines.start(2, "m1:2")
    await until(lambda: has_settled(first, [1, 2]))
    await machines.stop(1, 2)
    listed = tuple(
        Member(node_id=NodeId(n), peer_address=f"m{n}:1", client_address=f"m{n}:2") for n in (1, 2)
    )
    async with MemoryTransport(machines.network, "m1") as transport:
        wrong = Node(NodeConfig(members=listed), transport=transport, files=machines.disks[2])
        with pytest.raises(StorageError, match="belongs to node 2, this is node 1"):
            async with wrong:
                pass


async def test_an_abandoned_join_is_reported_at_once(machines):
    first = await machines.start(1)
    await until(lambda: has_settled(first, [1]))
    first.server.peers._ensure_link = lambda node_id, address: None
    second = await machines.start(2, "m1:2")
    await anyio.sleep(3 * QUICK.election_timeout_s)
    assert 2 in machines.scopes, "it waits for as long as it is a member"
    await abandon(first)
    await until(lambda: 2 not in machines.scopes)
    assert "the join was abandoned" in str(second.server.replica.lifecycle.not_a_member)


async def test_incompatible_machine_version_exits_and_can_be_rolled_back(machines):
    machines.custom = [Account]
    first = await machines.start(1)
    for number in (2, 3):
        await machines.start(number, "m1:2")
    await until(lambda: has_settled(first, [1, 2, 3]))
    account = (await machines.client(1)).resource("a", "account")
    await account.command("pay", 5)
    await machines.stop(3)
    config, files = config_of(3, JoinConfig()), machines.disks[3]
    async with MemoryTransport(machines.network, "m3") as transport:
        with anyio.fail_after(20), pytest.raises(ConfigError, match="'account' is incompatible"):
            async with Node(config, machines=[Swapped], transport=transport, files=files) as node:
                await node.wait_stopped()
    directory = (await machines.start(3)).server.replica.multiplexer.directory
    await until(lambda: directory.named("a") and directory.named("a").machine.paid == 5)
