"""Have a release write data, for the releases after it to read (`test_old_data.py`).

    PYTHONPATH=CHECKOUT_OF_THE_RELEASE python tests/upgrade/old_data.py tests/upgrade/VERSION.tar.xz

The archive has the data directories of an embedded node, of one server and of three, as a kill
leaves them: sessions are open, and the servers have a log behind their snapshot. It has their
backups too, and what that release read. This runs on the old release: it imports no other test.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import Any

import anyio
import anyio.abc
import anyio.lowlevel

import folkmoot

HERE = Path(__file__).absolute().parent
PROGRAM = (sys.executable, "-m", "folkmoot")
PARTS = ("snapshot", "log")
"""Each resource is there twice: written before the backup, which compacts, and after it."""
HOUR_S = 3600


class Tally(folkmoot.Machine):
    """A machine of the user's own."""

    type_name = "example.tally"

    def __init__(self, config: Mapping[str, Any]) -> None:
        self._words: list[str] = []

    @folkmoot.command
    def note(self, context: folkmoot.Context, word: str) -> int:
        self._words.append(word)
        return len(self._words)

    @folkmoot.query
    def words(self, context: folkmoot.QueryContext) -> list[str]:
        return [*self._words]

    def snapshot(self) -> list[str]:
        return [*self._words]

    def restore(self, data: list[str]) -> None:
        self._words = [*data]


async def write(cluster: folkmoot.Cluster, part: str) -> None:
    """Use every primitive, in ways that leave something behind."""
    users = cluster.map(f"{part}/map")
    await users.set_many({"cleared": 1})
    await users.clear()
    await users.set_many({f"key {n}": n for n in range(8)})
    await users.set("key 0", {"nested": ["é", 1.5, None]})
    await users.create("expiring", True, ttl=HOUR_S)
    await users.set("expired", True, ttl=0.01)
    await users.touch("key 1", HOUR_S)
    await users.replace("key 2", "replaced", if_value=2)
    await users.delete("key 3")
    await users.pop("key 4")
    async with cluster.lock(f"{part}/free").hold() as held:
        await users.set("token", held.token, fence=held)
    with contextlib.suppress(folkmoot.Fenced):
        await users.set("fenced", True, fence=held)
    counter = cluster.counter(f"{part}/counter", bounds=(0, 100))
    await counter.add(40)
    await counter.compare_and_set(40, 42)
    with contextlib.suppress(folkmoot.OutOfBounds):
        await counter.add(100)
    topic = cluster.topic(f"{part}/topic", count=3)
    for number in range(5):
        await topic.publish(number)
    async with topic.cursor("reader", since=0, auto_ack=False) as messages:
        first: Any = await anext(messages)
        await first.ack()
    await cluster.counter(f"{part}/deleted").add()
    await cluster.delete(f"{part}/deleted")
    await cluster.resource(Tally, f"{part}/own").command("note", part)


async def read(cluster: folkmoot.Cluster, part: str) -> dict[str, Any]:
    """Return what outlives sessions, as JSON has it."""
    users, topic = cluster.map(f"{part}/map"), cluster.topic(f"{part}/topic", count=3)
    entries = {key: await users.entry(key) for key in await users.keys()}
    async with topic.subscribe(since=0) as stream:
        told = await topic.describe()
        messages: list[Any] = [await anext(stream) for _ in range(told.retained)]
    counter = await cluster.counter(f"{part}/counter", bounds=(0, 100)).describe()
    found = {
        "map": {key: [e.value, e.version, e.ttl is not None] for key, e in entries.items() if e},
        "counter": [counter.value, counter.low, counter.high],
        "messages": [[one.value, one.revision, one.time] for one in messages],
        "cursors": [[one.name, one.acknowledged] for one in told.cursors],
        "own": (await cluster.resource(Tally, f"{part}/own").query("words"))[0],
    }
    return dict(json.loads(json.dumps(found)))


async def read_grants(cluster: folkmoot.Cluster, part: str) -> dict[str, Any]:
    """Return what sessions hold and wait for."""
    lock = await cluster.lock(f"{part}/lock").describe()
    election = await cluster.election(f"{part}/election").describe()
    holder, leader = lock.holder, election.leader
    return {
        "awaited": bool((await cluster.counter(f"{part}/awaited").describe()).waiting),
        "holder": holder and [holder.session, holder.token],
        "waiters": [one.session for one in lock.waiters],
        "leader": leader and [leader.session, leader.token, leader.value],
        "candidates": [[one.session, one.value, one.priority] for one in election.candidates],
    }


async def _occupy(cluster: folkmoot.Cluster, part: str, tasks: anyio.abc.TaskGroup) -> None:
    """Leave tasks behind that hold, wait and watch."""

    async def stay(manager: Any) -> None:
        async with manager:
            await anyio.sleep_forever()

    users, election = cluster.map(f"{part}/map"), cluster.election(f"{part}/election")
    # 0.1.0 let all of these expire in one batch, and so acknowledged the write behind it.
    await users.set_many({f"brief {n:04}": 0 for n in range(1900)}, ttl=1)
    await anyio.sleep(1.1)
    await users.create("brief 1899", "again")
    for value in ("first", "second", "promoted"):
        tasks.start_soon(stay, cluster.lock(f"{part}/lock").hold())
        tasks.start_soon(stay, election.lead(value=value, priority=1))
        await anyio.sleep(0.3)
    await election.promote((await election.candidates())[-1])
    tasks.start_soon(lambda: cluster.counter(f"{part}/awaited").wait_for(at_least=10))
    tasks.start_soon(stay, cluster.topic(f"{part}/topic", count=3).cursor("idle", auto_ack=False))
    for watched in (users, election, cluster.lock(f"{part}/lock")):
        tasks.start_soon(stay, watched.watch())
    await anyio.sleep(0.3)


async def _fill(
    url: str | Path, compact: Callable[[], Awaitable[object]], keep: Callable[[], None]
) -> dict[str, Any]:
    config = folkmoot.ClientConfig(session_timeout_s=HOUR_S, name="old client")
    machines = [Tally] if isinstance(url, Path) else []
    async with (
        folkmoot.open(url, config=config, machines=machines) as cluster,
        anyio.create_task_group() as tasks,
    ):
        await cluster.wait_ready(30)
        for part in PARTS:
            await write(cluster, part)
            await _occupy(cluster, part, tasks)
            if part == "snapshot":
                await compact()
        found = {
            "data": {part: await read(cluster, part) for part in PARTS},
            "grants": {part: await read_grants(cluster, part) for part in PARTS},
        }
        await anyio.sleep(0.5)
        keep()
        tasks.cancel_scope.cancel()
    return found


def configure(directory: Path, ports: list[int]) -> None:
    """Write node-N.toml for each member; each has two of the ports."""
    directory.mkdir(exist_ok=True)
    tables = "".join(
        f'[[members]]\nnode_id = {n + 1}\npeer_address = "127.0.0.1:{ports[2 * n]}"\n'
        f'client_address = "127.0.0.1:{ports[2 * n + 1]}"\n'
        for n in range(len(ports) // 2)
    )
    for n in range(1, len(ports) // 2 + 1):
        (directory / f"node-{n}.toml").write_text(
            f'node_id = {n}\ncluster = "old"\ndata_dir = "node-{n}"\n{tables}'
            "[storage]\nsegment_bytes = 65536\n"
        )


async def _servers(work: Path, kept: Path, count: int) -> dict[str, Any]:
    ports = [*range(27400, 27400 + 2 * count)]
    url = "folkmoot://" + ",".join(f"127.0.0.1:{port}" for port in ports[1::2])
    configure(work, ports)
    path = os.pathsep.join([os.environ["PYTHONPATH"], str(HERE)])
    servers = [
        subprocess.Popen(  # noqa: ASYNC220 - returns at once
            [*PROGRAM, "server", f"--config=node-{n + 1}.toml", "--machine=old_data:Tally"],
            cwd=work,
            env={**os.environ, "PYTHONPATH": path},
        )
        for n in range(count)
    ]
    save = [*PROGRAM, "snapshot", "save", "backup.fm", "--url", url]
    try:
        return await _fill(
            url, lambda: anyio.run_process(save, cwd=work, stderr=None), lambda: _copy(work, kept)
        )
    finally:
        for server in servers:
            server.kill()
            server.wait()


def _copy(work: Path, kept: Path) -> None:
    """Nothing is written at this moment, so the copy is what a kill would leave."""
    shutil.copytree(work, kept, ignore=shutil.ignore_patterns("LOCK", "*.toml"))


async def main(archive: str) -> None:
    with tempfile.TemporaryDirectory() as folder:
        work, kept = Path(folder), Path(folder) / "kept"
        found = {
            "embedded": await _fill(
                work / "embedded",
                anyio.lowlevel.checkpoint,
                lambda: _copy(work / "embedded", kept / "embedded"),
            ),
            "one": await _servers(work / "one", kept / "one", 1),
            "three": await _servers(work / "three", kept / "three", 3),
        }
        (kept / "expected.json").write_text(json.dumps(found, indent=1))
        with tarfile.open(archive, "w:xz") as tar:
            tar.add(kept, arcname=".")


if __name__ == "__main__":
    anyio.run(main, sys.argv[1])
