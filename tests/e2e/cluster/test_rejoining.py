"""A restart retries a join that the leader abandoned, but not one that an operator ended."""

from contextlib import closing

import anyio
import pytest

from folkmoot.cli.common.options import Options
from folkmoot.core.config import JoinConfig, StorageConfig
from folkmoot.core.errors import NotAMember
from folkmoot.core.protocol.log_write import HardState, Write
from folkmoot.core.replica.membership import changes
from folkmoot.primitives.data.counter import Counter
from folkmoot.server.node import Node
from folkmoot.server.offline.verification import verify_directory
from folkmoot.server.storage.log_store import LogStore
from folkmoot.server.storage.metadata.hard_state import HardStateFile
from folkmoot.transport.memory import MemoryTransport
from tests.support.nodes import (
    abandon,
    config_of,
    has_settled,
    machines,
    remove,
)
from tests.support.polling import until
from tests.support.storage.harness import zero_end_of_log

__all__ = ["machines"]


async def leader_with_data(machines):
    first = await machines.start(1)
    await Counter((await machines.client(1)).resource("hits", "counter")).add(7)
    return first


async def stall(machines, first, monkeypatch, received, **joining):
    """Start server 2, and let it receive only so much."""

    with monkeypatch.context() as patch:
        patch.setattr(changes.MemberChanges, "_is_caught_up", lambda *_: False)
        if received in ("nothing", "a term"):
            patch.setattr(first.server.peers, "_ensure_link", lambda *_: None)
        second = await machines.start(2, "m1:2", **joining)
        if received == "the log":
            await until(lambda: 2 in second.server.replica.raft.committed_configuration.members)
        await machines.stop(2)
        await anyio.sleep(0.1)
    if received == "a term":
        HardStateFile.load(machines.disks[2]).replace(HardState(1))


@pytest.mark.rotating
@pytest.mark.parametrize("received", ["nothing", "a term", "the log"])
async def test_removed_server_does_not_join_again(machines, monkeypatch, received):
    first = await leader_with_data(machines)
    await stall(machines, first, monkeypatch, received, replaces=1)
    await until(lambda: remove([first], 2))
    await until(lambda: has_settled(first, [1]))
    config = config_of(2, JoinConfig(addresses="m1:2", replaces=1))
    async with MemoryTransport(machines.network, "m2") as transport:
        with anyio.fail_after(5), pytest.raises(NotAMember, match=r"member 2 .* removed"):
            async with Node(config, transport=transport, files=machines.disks[2]) as node:
                await node.wait_stopped()
    assert first.status()["configuration"]["last_id"] == 2
    assert has_settled(first, [1])


@pytest.mark.rotating
@pytest.mark.parametrize("received", ["nothing", "the log"])
async def test_abandoned_join_is_retried_with_the_same_directory(machines, monkeypatch, received):
    first = await leader_with_data(machines)
    await stall(machines, first, monkeypatch, received)
    await abandon(first)
    second = await machines.start(2, "m1:2")
    assert second.status()["node_id"] == 3
    await until(lambda: has_settled(second, [1, 3]))
    counter = Counter((await machines.client(2, prefer_leader=False)).resource("hits", "counter"))
    assert await counter.get(consistency="sequential") == 7


def is_damaged(files):
    return verify_directory(Options(), "verifying", files).is_damaged


async def test_the_log_that_an_abandoned_join_discards_is_not_lost(machines, monkeypatch, caplog):
    first = await leader_with_data(machines)
    await stall(machines, first, monkeypatch, "the log")
    await abandon(first)
    await stall(machines, first, monkeypatch, "nothing")
    assert not is_damaged(machines.disks[2])
    with closing(LogStore.open(machines.disks[2], StorageConfig(), None)) as store:
        assert store.last_index == 0
        entries = first.server.disk.store.read(1, 1)
        store.write([Write(1, HardState(entries[0].term), batches=entries)])
        assert 0 < store.last_index < store.applied.last_index
    assert not is_damaged(machines.disks[2])
    await machines.start(2, "m1:2")
    assert "is damaged" not in caplog.text


async def test_a_member_with_a_shortened_log_is_told_to_catch_up(machines, caplog):
    first = await machines.start(1)
    second = await machines.start(2, "m1:2")
    await until(lambda: has_settled(second, [1, 2]))
    counter = Counter((await machines.client(1)).resource("hits", "counter"))
    for _ in range(20):
        await counter.add()
    index = first.server.replica.multiplexer.index
    await until(lambda: second.server.replica.multiplexer.index >= index)
    await machines.stop(1, 2)
    zero_end_of_log(machines.disks[2], 1000)
    assert is_damaged(machines.disks[2])
    await machines.start(1)
    second = await machines.start(2)
    (error,) = [one for one in caplog.messages if "is damaged" in one]
    assert "catch up" in error
    assert "restore" not in error
    await until(lambda: not is_damaged(machines.disks[2]))


async def test_server_with_entries_but_no_member_list_retries_too(machines, monkeypatch):
    first = await leader_with_data(machines)
    await stall(machines, first, monkeypatch, "the log")
    with closing(LogStore.open(machines.disks[2], StorageConfig(), None)) as store:
        store.write([Write(1, truncate_after=store.read(1, 1)[0].last_index)])
    await abandon(first)
    second = await machines.start(2, "m1:2")
    await until(lambda: has_settled(second, [1, 3]))


async def test_running_server_is_told_that_a_restart_retries(machines, monkeypatch):
    first = await leader_with_data(machines)
    with monkeypatch.context() as patch:
        patch.setattr(changes.MemberChanges, "_is_caught_up", lambda *_: False)
        second = await machines.start(2, "m1:2")
        await until(lambda: 2 in second.server.replica.raft.committed_configuration.members)
        await abandon(first)
        await second.wait_stopped()
    assert "the join was abandoned" in str(second.failed)
    await until(lambda: 2 not in machines.scopes)
    second = await machines.start(2, "m1:2")
    await until(lambda: has_settled(second, [1, 3]))
