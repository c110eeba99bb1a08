"""Servers in this process."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import Any
from unittest import mock

import anyio
import pytest
from anyio.abc import TaskGroup, TaskStatus

from folkmoot.cli.local.processes import plan
from folkmoot.client.client import Client
from folkmoot.core.config import ClientConfig, JoinConfig, NodeConfig, RaftConfig
from folkmoot.core.errors import FolkmootError, NotAMember
from folkmoot.core.replica.membership import changes
from folkmoot.server.node import Node
from folkmoot.server.storage.disk.files import Files
from folkmoot.transport.memory import MemoryNetwork, MemoryTransport
from tests.support.polling import until
from tests.support.storage.faulty_files import FaultyFiles

QUICK = RaftConfig(heartbeat_s=0.02, election_timeout_s=0.1)


class Nodes:
    """Three initial members on loopback, with their data in `directory` or else in memory."""

    def __init__(self, directory: Path | None = None, **settings: Any) -> None:
        self.directory, self.settings = directory, settings
        *self.members, self.spare = plan(4, 0)  # the spare addresses are for a node that joins
        self.url = "folkmoot://" + ",".join(one.client_address for one in self.members)

    def node(self, number: int, machines: Any = (), **settings: Any) -> Node:
        """Return a new node for a member. It runs inside `async with`."""
        if self.directory is not None:
            settings.setdefault("data_dir", str(self.directory / str(number)))
        config = NodeConfig(node_id=number, members=tuple(self.members), **self.settings | settings)
        return Node(config, machines=machines)


def config_of(number: int, join: JoinConfig) -> NodeConfig:
    peer, client = f"m{number}:1", f"m{number}:2"
    return NodeConfig(peer_address=peer, client_address=client, join=join, raft=QUICK)


class MemoryNodes:
    """Nodes that join and leave a cluster, on an in-memory network and disks."""

    def __init__(self, stack: AsyncExitStack, tasks: TaskGroup) -> None:
        self.network = MemoryNetwork()
        self.stack = stack
        self.tasks = tasks
        self.disks: dict[int, Files] = {}
        self.scopes: dict[int, anyio.CancelScope] = {}
        self.custom: list[Any] = []
        """The state machines of the servers that start next."""

    async def start(self, number: int, join: str = "", disk: int = 0, **joining: object) -> Node:
        """Start the server on host `number`, with its own disk or the disk of host `disk`."""
        self.disks[number] = self.disks.get(disk or number, FaultyFiles())
        wanted = JoinConfig(addresses=join, **joining)  # type: ignore[arg-type]
        node: Node = await self.tasks.start(self._run, number, config_of(number, wanted))
        return node

    async def _run(self, number: int, config: NodeConfig, *, task_status: TaskStatus[Node]) -> None:
        files, self.scopes[number] = self.disks[number], anyio.CancelScope()
        async with MemoryTransport(self.network, f"m{number}") as transport:
            with suppress(NotAMember), self.scopes[number]:
                async with Node(
                    config, machines=self.custom, transport=transport, files=files
                ) as node:
                    task_status.started(node)
                    await node.wait_stopped()
        del self.scopes[number]

    async def stop(self, *numbers: int) -> None:
        for number in numbers:
            self.scopes[number].cancel()
        await until(lambda: not self.scopes.keys() & {*numbers})

    async def client(self, *numbers: int, **config: Any) -> Client:
        transport = await self.stack.enter_async_context(MemoryTransport(self.network, "client"))
        addresses = [f"m{number}:2" for number in numbers]
        client = Client(addresses, transport, ClientConfig(**config))
        return await self.stack.enter_async_context(client)


@pytest.fixture
async def machines() -> AsyncIterator[MemoryNodes]:
    async with anyio.create_task_group() as tasks:
        async with AsyncExitStack() as stack:
            yield MemoryNodes(stack, tasks)
        tasks.cancel_scope.cancel()


def remove(nodes: list[Node], node_id: int) -> bool:
    """Ask the leader to remove a member. Return whether the change has started."""
    for replica in (node.server.replica for node in nodes):
        with suppress(FolkmootError):
            index = replica.raft.configuration.index
            change = replica.member_changes.remove(
                replica.local.clock(), node_id, index, is_forced=False
            )
            return change is not None
    return False


async def abandon(leader: Node) -> None:
    """Make the leader abandon joining member 2, as if it had not caught up in time."""
    with mock.patch.object(changes, "CATCH_UP_TIMEOUT_S", 0.0):
        await until(lambda: 2 in leader.server.replica.raft.committed_configuration.abandoned)


def voters(node: Node) -> list[int]:
    return [one["node_id"] for one in node.status()["members"] if one["voter"]]


def has_settled(node: Node, wanted: list[int]) -> bool:
    """Return whether this server sees a committed, non-joint configuration with these voters."""
    state = node.status()["configuration"]
    return voters(node) == wanted and state["committed"] and not state["joint"]
