"""Disks that run full: writes are refused before it comes to that, and everything else goes on.

Disks without a reserve are in test_broken_disks.py.
"""

from __future__ import annotations

import logging
import os
import shutil
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import anyio
import attrs
import pytest

import folkmoot
from folkmoot.cli.local.processes import LocalCluster, local_cluster
from folkmoot.core.config import ClientConfig, NodeConfig, StorageConfig
from folkmoot.core.errors import StorageFull
from folkmoot.core.protocol.space_shortage import CLEAR_FACTOR
from folkmoot.core.snapshot import compaction_policy as compacting
from folkmoot.server.node import Node
from tests.support.asyncio_only import anyio_backend  # noqa: F401
from tests.support.polling import until
from tests.support.storage.faulty_files import FaultyFiles
from tests.support.tmpfs import tmpfs
from tests.support.wire import members

STORAGE = StorageConfig(segment_bytes=1 << 16, reserve_bytes=1 << 19)
QUICK = ClientConfig(session_timeout_s=1.0)


@pytest.fixture
def prompt_compactions(monkeypatch: pytest.MonkeyPatch) -> None:
    """What is deleted becomes room after ten seconds, which is as long as these tests wait."""
    monkeypatch.setattr(compacting, "ROOM_S", 0.2)


@pytest.fixture
def held_compactions() -> Iterator[pytest.MonkeyPatch]:
    """Make the first shortage last: no compaction starts until `undo`."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(compacting.CompactionPolicy, "maybe_start", lambda self: None)
        yield patch


async def write_until_refused(
    users: folkmoot.Map[Any], first: int = 0, value: bytes = b"x" * 4000
) -> tuple[int, StorageFull]:
    """Write keys from `first` on; return the first one that was refused, and with what."""
    number = first
    while number < first + 20_000:
        try:
            await users.set(f"user-{number}", value)
        except StorageFull as error:
            return number, error
        number += 1
    raise AssertionError("the disk took everything")


async def write_when_there_is_room(users: folkmoot.Map[Any], number: int) -> None:
    with anyio.fail_after(10):
        while True:
            try:
                await users.set(f"user-{number}", b"x" * 4000)
            except StorageFull:
                await anyio.sleep(0.05)
            else:
                return


def stored_bytes(node: Node) -> int:
    storage = node.status()["storage"]
    return storage["snapshot_bytes"] + storage["size_bytes"]


async def check_all_there(users: folkmoot.Map[Any], count: int, *, deleted: str) -> None:
    """Every acknowledged write is there, and nothing that was refused."""
    expected = {f"user-{number}" for number in range(count)} - {deleted}
    assert set(await users.keys()) == expected


@pytest.mark.usefixtures("held_compactions")
async def test_one_node_refuses_writes_in_time_and_goes_on_by_itself(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.WARNING, "folkmoot.server")
    files = FaultyFiles()
    files.capacity_bytes = 3 << 20
    config = NodeConfig(members=members(1), storage=STORAGE)
    async with Node(config, files=files) as node:
        url = f"folkmoot://{node.client_address}"
        async with folkmoot.open(url, config=QUICK) as cluster:
            users, hits = cluster.map("users"), cluster.counter("hits")
            lock = cluster.lock("nightly")
            grant = await lock.acquire()
            session_id = cluster.client.session_id
            count, error = await write_until_refused(users)
            assert files.free_bytes() > STORAGE.reserve_bytes // 2, "well before it was full"
            assert error.applied == "no"
            reserve_bytes = int(str(error).partition("reserve is ")[2].split()[0])
            assert 0 < reserve_bytes - STORAGE.reserve_bytes < count * 4000, "to copy the log"
            assert "storage.reserve_bytes plus" in str(error)
            assert "server 1" in str(error)
            await refused_for_longer_than_a_session_lives(node, users, count)
            assert cluster.client.session_id == session_id
            grant.check()
            storage = node.status()["storage"]
            assert storage["low"]
            assert storage["reserve_bytes"] == pytest.approx(reserve_bytes, abs=10_000)
            assert storage["free_bytes"] < CLEAR_FACTOR * reserve_bytes, "or it is not low"
            # What reads, and what frees something, goes on.
            assert await users.get("user-0") == b"x" * 4000
            assert await hits.get() == 0
            await grant.release()
            assert await users.delete("user-0")
            with pytest.raises(StorageFull):
                await lock.acquire()
            with pytest.raises(StorageFull):
                await hits.wait_for(at_least=1)
            with pytest.raises(StorageFull):
                async with users.watch(key="user-0"):
                    pass
            # There is room again: nothing has to be started or connected anew for it.
            files.capacity_bytes *= 2
            await write_when_there_is_room(users, count)
            assert cluster.client.session_id == session_id
            async with lock.hold(timeout=1.0):
                pass
            await check_all_there(users, count + 1, deleted="user-0")
    said = [record.getMessage() for record in caplog.records]
    stalls = "this server took no input", "the event loop stalled"  # these depend on the host
    low, again = [text.partition(":")[0] for text in said if not text.startswith(stalls)]
    assert (low, again) == ("the disk is low", "the disk is no longer low")
    async with (
        Node(config, files=files) as node,
        folkmoot.open(f"folkmoot://{node.client_address}") as cluster,
    ):
        await check_all_there(cluster.map("users"), count + 1, deleted="user-0")


@pytest.mark.usefixtures("prompt_compactions")
async def test_a_queue_that_filled_the_disk_is_worked_off_by_workers_that_start_anew(
    held_compactions: pytest.MonkeyPatch,
) -> None:
    """Reproduces a disk that stayed low for ever: what filled it was held for a cursor, and who
    came to acknowledge it was refused.
    """
    files = FaultyFiles()
    files.capacity_bytes = 4 << 20
    config = NodeConfig(members=members(1), storage=STORAGE)
    async with Node(config, files=files) as node:
        url, count = f"folkmoot://{node.client_address}", 0
        async with folkmoot.open(url, config=QUICK) as cluster:
            jobs = cluster.topic("jobs", codec="bytes", count=1)
            async with jobs.cursor("worker"):
                pass
            with suppress(StorageFull):
                while count < 20_000:
                    await jobs.publish(b"x" * 4000)
                    count += 1
            with pytest.raises(StorageFull):
                async with jobs.cursor("another"):
                    pass
        held_compactions.undo()
        async with folkmoot.open(url, config=QUICK) as cluster:
            jobs = cluster.topic("jobs", codec="bytes", count=1)
            with anyio.fail_after(20):
                async with jobs.cursor("worker") as messages:
                    for _ in range(count):
                        message = await anext(messages)
                        assert isinstance(message, folkmoot.Delivery)
                        await message.ack()
            await write_when_there_is_room(cluster.map("users"), 0)


@pytest.mark.usefixtures("prompt_compactions")
async def test_the_jobs_that_filled_the_disk_can_be_taken() -> None:
    files = FaultyFiles()
    files.capacity_bytes = 4 << 20
    async with (
        Node(NodeConfig(members=members(1), storage=STORAGE), files=files) as node,
        folkmoot.open(f"folkmoot://{node.client_address}", config=QUICK) as cluster,
    ):
        jobs = cluster.queue("jobs", codec="bytes")
        with suppress(StorageFull):
            for _ in range(20_000):
                await jobs.put(b"x" * 4000)
        for _ in range(await jobs.size()):
            await jobs.get(timeout=5)
        await write_when_there_is_room(cluster.map("users"), 0)


@pytest.mark.usefixtures("held_compactions")
async def test_all_that_reads_goes_on_while_the_disk_is_low() -> None:
    """Reproduces `items` that failed with StorageFull just when one asks what to delete: what is
    longer than a page is read behind a subscription.
    """
    files = FaultyFiles()
    files.capacity_bytes = 3 << 20
    config = NodeConfig(members=members(1), storage=STORAGE)
    async with (
        Node(config, files=files) as node,
        folkmoot.open(f"folkmoot://{node.client_address}", config=QUICK) as cluster,
    ):
        users, news = cluster.map("users"), cluster.topic("news")
        await news.publish("first")
        for first in range(0, 2000, 500):
            keys = [f"{number:04}" + "k" * 200 for number in range(first, first + 500)]
            await users.set_many(dict.fromkeys(keys, b""))
        count, _ = await write_until_refused(users)
        assert len(await users.keys()) == 2000 + count, "which is two pages"
        assert len(await users.items()) == 2000 + count
        assert len(await users.values(prefix="user-")) == count > 100
        assert len((await users.snapshot(limit=count, prefix="u")).items) == count
        await read_everything(cluster, "users", "news")
        await read_everything(cluster, "no such map", "no such topic")
        async with users.watch(initial=True) as changes, news.subscribe(since=0) as messages:
            present, message = await anext(changes), await anext(messages)
            assert isinstance(present, folkmoot.Resync)
            assert len(present.snapshot) == 2000 + count
            assert isinstance(message, folkmoot.Message)
            assert message.value == "first"
            await users.delete("user-0")
            assert isinstance(await anext(changes), folkmoot.Deleted)
        with pytest.raises(StorageFull):
            await users.set("user-0", b"x" * 4000)


async def read_everything(cluster: folkmoot.Cluster, map_name: str, topic_name: str) -> None:
    """Call every read that there is, but for those that list."""
    users, lock, hits = cluster.map(map_name), cluster.lock("l"), cluster.counter("c")
    election, news = cluster.election("e"), cluster.topic(topic_name)
    for read in (
        *(users.size, users.describe, hits.get, hits.describe, lock.describe, election.leader),
        *(election.candidates, election.describe, news.describe, news.subscribers, cluster.status),
        cluster.resources,
    ):
        await read()
    for read_key in (users.get, users.entry, users.contains):
        await read_key("user-1")
    await users.get_many(["user-1", "user-2"])


@pytest.mark.usefixtures("prompt_compactions")
async def test_clearing_a_map_frees_a_full_disk_for_new_writes() -> None:
    """Nobody gives the disk more room: a clear is enough, though nothing fills a segment then."""
    files = FaultyFiles()
    files.capacity_bytes = 4 << 20
    config = NodeConfig(members=members(1), storage=STORAGE)
    async with Node(config, files=files) as node:
        url = f"folkmoot://{node.client_address}"
        async with folkmoot.open(url, config=QUICK) as cluster:
            users = cluster.map("users")
            for _ in range(3):
                count, _ = await write_until_refused(users)
                assert await users.size() == count
                await users.clear()
                await write_when_there_is_room(users, 0)
            assert await users.keys() == ["user-0"]
            storage = node.status()["storage"]
            assert storage["counters"]["compactions"] >= 3
            # Writes resume while the last files are being rewritten.
            await until(lambda: stored_bytes(node) < files.capacity_bytes // 4, 5)


async def test_a_large_record_does_not_take_the_space_of_the_log():
    free_after_writes = []

    class Watched(FaultyFiles):
        def write(self, name, offset, data):
            super().write(name, offset, data)
            free_after_writes.append(self.free_bytes())

    files = Watched()
    files.capacity_bytes = 1000 << 10
    storage = StorageConfig(segment_bytes=1 << 16, reserve_bytes=0, compaction_log_bytes=300_000)
    async with (
        Node(NodeConfig(members=members(1), storage=storage), files=files) as node,
        folkmoot.open(f"folkmoot://{node.client_address}") as cluster,
    ):
        items = cluster.list("large")
        await items.append(bytes(430 << 10))
        await items.append(bytes(1000))  # seals the segment
        with anyio.fail_after(10):
            while node.status()["storage"]["compaction_phase"] != "write_backoff":
                assert min(free_after_writes) >= storage.log_room_bytes
                await anyio.sleep(0.02)
    assert min(free_after_writes) >= storage.log_room_bytes


@pytest.mark.usefixtures("prompt_compactions")
async def test_every_second_key_that_is_deleted_becomes_room(small_disk: Path) -> None:
    """Reproduces a disk that stayed low until nearly everything was deleted: a compaction wanted to
    rewrite all files at once, and there was no room for that.
    """
    storage = attrs.evolve(STORAGE, log_keep_bytes=0, compaction_log_bytes=1 << 18)
    config = NodeConfig(members=members(1), storage=storage, data_dir=str(small_disk / "data"))
    async with (
        Node(config) as node,
        folkmoot.open(f"folkmoot://{node.client_address}") as cluster,
    ):
        users, value = cluster.map("users"), os.urandom(20_000)
        count = 0
        while count * len(value) < 22 << 20:  # log that is kept for others gives way to them
            count, _ = await write_until_refused(users, count, value)
            await anyio.sleep(0.1)
        kept = {f"user-{number}" for number in range(count)}
        deleted = {f"user-{number}" for number in range(0, count, 2)}
        async with anyio.create_task_group() as tasks:  # in one batch, before the next compaction
            for name in deleted:
                tasks.start_soon(users.delete, name)
        await write_when_there_is_room(users, 0)
        kept = (kept - deleted) | {"user-0"}
        assert set(await users.keys()) == kept


async def refused_for_longer_than_a_session_lives(
    node: Node, users: folkmoot.Map[Any], number: int
) -> None:
    """Try again and again: the log gets signs of life, and nothing else."""
    before, begun, tries = node.status()["last_index"], time.monotonic(), 0
    while time.monotonic() - begun < 2 * QUICK.session_timeout_s:
        with pytest.raises(StorageFull):
            await users.set(f"user-{number}", b"x" * 4000)
        tries += 1
    assert tries > 50
    assert node.status()["last_index"] - before < 15, f"after {tries} tries"


@pytest.mark.usefixtures("held_compactions")
async def test_a_release_among_many_writers_gets_through(
    tmp_path: Path,
) -> None:
    """The writers keep the session's frames full of commands that are refused."""
    files = FaultyFiles()
    files.capacity_bytes = 3 << 20
    config = NodeConfig(members=members(1), storage=STORAGE)

    async def insist(users: folkmoot.Map[Any], name: str) -> None:
        while True:
            with pytest.raises(StorageFull):
                await users.set(name, b"x")

    async with (
        Node(config, files=files) as node,
        folkmoot.open(f"folkmoot://{node.client_address}") as cluster,
        folkmoot.open(f"folkmoot://{node.client_address}") as other,
        anyio.create_task_group() as tasks,
    ):
        users = cluster.map("users")
        grant = await cluster.lock("nightly").acquire()
        await write_until_refused(users)
        for number in range(20):
            tasks.start_soon(insist, users, f"writer-{number}")
        with anyio.fail_after(5):
            for number in range(20):
                await users.delete(f"user-{number}")
                await anyio.sleep(0.001 * number)
            await grant.release()
            holder = (await other.lock("nightly").describe()).holder
        assert holder is None
        tasks.cancel_scope.cancel()


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    with tmpfs(tmp_path / "small", size="24m") as directory:
        yield directory


@pytest.fixture
async def servers(small_disk: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[LocalCluster]:
    """Three processes on one small disk, half of which something else has taken."""
    monkeypatch.setenv("FOLKMOOT_STORAGE_SEGMENT_BYTES", str(1 << 16))
    monkeypatch.setenv("FOLKMOOT_STORAGE_RESERVE_BYTES", str(RESERVE_BYTES))
    ballast(small_disk).write_bytes(bytes(12 << 20))
    with local_cluster(nodes=3, port=0, data=str(small_disk / "cluster")) as cluster:
        cluster.start()
        await cluster.wait_ready(20)
        yield cluster
        await cluster.stop()


RESERVE_BYTES = 6 << 20


def ballast(directory: Path) -> Path:
    return directory / "ballast"


async def test_three_servers_on_a_disk_that_runs_full(
    servers: LocalCluster, small_disk: Path
) -> None:
    leader = await servers.wait_ready(20)
    follower = next(one for one in servers.servers if one.node_id != leader)
    stays = ClientConfig(prefer_leader=False)
    pids = [server.pid for server in servers.servers]
    async with (
        folkmoot.open(servers.url) as cluster,
        folkmoot.open(f"folkmoot://{follower.member.client_address}", config=stays) as aside,
    ):
        users = cluster.map("users")
        grant = await aside.lock("nightly").acquire()
        count, error = await write_until_refused(users)
        assert shutil.disk_usage(small_disk).free > RESERVE_BYTES // 2, "well before it was full"
        assert "which the majority needs" in str(error)
        # A client of a follower hears the same, and what it holds is its own.
        with pytest.raises(StorageFull, match="which the majority needs"):
            await aside.map("users").set("refused", b"")
        assert await aside.map("users").get("user-1") == b"x" * 4000
        await grant.release()
        assert await aside.map("users").delete("user-0")
        # Killed and started again, they are where they were.
        for server in servers.servers:
            server.kill()
        servers.start()
        await servers.wait_ready(20)
        count, error = await write_until_refused(users, count)  # compaction has freed a little
        assert "which the majority needs" in str(error)
        await check_all_there(users, count, deleted="user-0")
        assert await aside.map("users").delete("no such key") is None
        pids = [server.pid for server in servers.servers]
        ballast(small_disk).unlink()
        await write_when_there_is_room(users, count)
        await write_when_there_is_room(aside.map("users"), count + 1)
        await check_all_there(users, count + 2, deleted="user-0")
    assert [server.pid for server in servers.servers if server.running] == pids
