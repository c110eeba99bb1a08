"""Under TLS a member is known by its certificate, and no other one of the cluster speaks for it."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from folkmoot.core.config import JoinConfig, NodeConfig, StorageConfig, TlsConfig
from folkmoot.core.errors import ConfigError, NotAMember
from folkmoot.core.protocol.client_frames import FrameType, decode, encode
from folkmoot.core.protocol.frame import FrameReader
from folkmoot.core.raft import Configuration
from folkmoot.core.types import NodeId
from folkmoot.server.node import Node
from folkmoot.settings import certificates
from folkmoot.transport.credentials import Credentials
from folkmoot.transport.tcp import TcpTransport
from tests.support.nodes import Nodes
from tests.support.polling import until
from tests.support.transport.world import Notes

NAMES = {1: "a", 2: "b", 3: "c"}


class TlsNodes(Nodes):
    """Nodes with certificates from one authority."""

    def __init__(self, directory: Path, stack: AsyncExitStack) -> None:
        super().__init__(directory, storage=StorageConfig(fsync=False, segment_bytes=1 << 16))
        self.stack, self.places = stack, [*self.members, self.spare]
        self.nodes: dict[int, Node] = {}
        certificates.make_authority(directory, "here")

    def tls(self, name: str) -> TlsConfig:
        folder = certificates.issue(self.directory, "node", name)[0] if name else ""
        return TlsConfig(directory=str(folder))

    def transport(self, name: str) -> TcpTransport:
        return TcpTransport(credentials=Credentials(self.tls(name).directory))

    async def start(self, number: int, name: str) -> None:
        node = self.node(number, tls=self.tls(name))
        self.nodes[number] = await self.stack.enter_async_context(node)

    async def join(self, number: int, name: str, place: int, replaces: int = 0) -> None:
        config = NodeConfig(
            peer_address=self.places[place - 1].peer_address,
            client_address=self.places[place - 1].client_address,
            join=JoinConfig(addresses=self.places[0].client_address, replaces=replaces),
            tls=self.tls(name),
        )
        self.nodes[number] = await self.stack.enter_async_context(Node(config))

    async def known(self, names: dict[int, str]) -> None:
        """Wait until all have committed that these are the voters, with these certificates."""

        def is_so(one: Configuration) -> bool:
            found = {int(i): info.certificate[5:] for i, info in one.members.items()}
            return found == names and not one.learners

        rafts = [node.server.replica.raft for node in self.nodes.values()]
        # Just after a start only the first configuration is known to be committed.
        await until(lambda: all(is_so(one.configuration) for one in rafts))
        await until(lambda: all(one.leader and is_so(one.committed_configuration) for one in rafts))
        # What is committed may not be on a server's own disk yet, which its next start goes by.
        await until(lambda: all(one.durable_index >= one.configuration.index for one in rafts))

    async def answer_to(self, name: str, node_id: int, claims: str = "", of: bytes = b"") -> str:
        """Greet member 1 with all that member 2 knows; return what it answers."""
        hello = self.nodes[2].server.replica.peer_handshake.hello(NodeId(1))
        version, role, cluster, _, told = decode(
            FrameType.HELLO, FrameReader(9999).feed(hello)[0][2]
        )
        told["info"][2]["certificate"] = f"node/{claims or name}"
        async with self.transport(name) as transport:
            notes, address = Notes(), self.nodes[1].peer_address
            link = await transport.connect(address, notes, frame_bytes_max=1 << 20)
            link.send(encode(FrameType.HELLO, version, role, of or cluster, node_id, told))
            await notes.until_frames(1)
        kind, _, body = notes.frames[0]
        return str(decode(kind, body)[1]) if kind == FrameType.REFUSED else "welcome"


@pytest.fixture
async def servers(tmp_path: Path) -> AsyncIterator[TlsNodes]:
    async with AsyncExitStack() as stack:
        found = TlsNodes(tmp_path, stack)
        for number, name in NAMES.items():
            await found.start(number, name)
        await found.known(NAMES)
        yield found


@pytest.mark.rotating
async def test_no_other_certificate_speaks_as_a_member(servers: TlsNodes) -> None:
    assert "registered as node/b" in await servers.answer_to("c", 2)
    assert "registered as node/b" in await servers.answer_to("unused", 2)
    assert "claims to be 'node/b'" in await servers.answer_to("c", 2, claims="b")
    assert "no such member" in await servers.answer_to("unused", 9)
    assert await servers.answer_to("b", 2) == "welcome"

    await servers.nodes.pop(3).stop()
    impostor = Notes()
    refusal = encode(FrameType.REFUSED, NotAMember.code, "stop")
    impostor.on_batch = lambda link, frames: link.send(refusal)
    async with servers.transport("unused") as transport:
        address = servers.places[2].peer_address
        await transport.listen(address, impostor.on_link, frame_bytes_max=9999)
        peer = servers.nodes[1].server.peers.links[NodeId(3)]
        await until(lambda: "node/unused cannot speak as member 3" in peer.refused)
    assert servers.nodes[1].server.replica.lifecycle.not_a_member is None
    with pytest.raises(ConfigError, match="registered as node/c"):
        await servers.start(3, "unused")


@pytest.mark.rotating
async def test_a_certificate_leaves_with_its_last_member(servers: TlsNodes) -> None:
    async with AsyncExitStack() as servers.stack:
        await servers.nodes.pop(3).stop()
        await servers.join(4, "c", place=3)  # it has lost its disk
        await servers.known({1: "a", 2: "b", 4: "c"})
        await servers.nodes.pop(4).stop()
        await servers.join(5, "d", place=4, replaces=4)
        await servers.known({1: "a", 2: "b", 5: "d"})
        assert "has been removed" in await servers.answer_to("c", 4)
        assert "registered as node/d" in await servers.answer_to("c", 5)
        assert "a member that was removed" in await servers.answer_to("c", 9)
        assert "a member that was removed" in await servers.answer_to("c", 2, of=bytes(16))
        with pytest.raises(NotAMember, match="under a new name"):
            await servers.join(6, "c", place=3)


@pytest.mark.rotating
async def test_a_cluster_can_turn_tls_off_and_on_again_with_new_certificates(
    servers: TlsNodes,
) -> None:
    async with AsyncExitStack() as servers.stack:
        for names in dict.fromkeys(NAMES, ""), {1: "x", 2: "y", 3: "z"}:
            for node in sorted(servers.nodes.values(), key=lambda one: one.status()["role"]):
                await node.stop()
            for number, name in names.items():
                await servers.start(number, name)
            await servers.known(names)
