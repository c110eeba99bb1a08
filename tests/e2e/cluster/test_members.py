"""A cluster of real processes grows, moves to other machines and shrinks again, while clients work.

One server becomes three and five; five others take their places one by one; three are left, and
one. Servers are killed in the middle of steps. Every increment that was acknowledged counts, each
event comes once, and no two clients are ever inside of one lock.
"""

from __future__ import annotations

import re
import shutil
import time
from collections.abc import AsyncIterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import anyio
import attrs
import pytest

import folkmoot
from folkmoot.core.errors import GrantLost, OutcomeUnknown
from folkmoot.core.protocol.levels import PROGRAM_LEVEL
from tests import ROOT
from tests.support.asyncio_only import anyio_backend  # noqa: F401
from tests.support.servers import Servers

pytestmark = pytest.mark.anyio


@attrs.define
class Work:
    """What clients do meanwhile, and what they must see."""

    cluster: folkmoot.Cluster
    acknowledged: int = 0
    unknown: int = 0
    held: int = 0
    inside: int = 0
    seen: list[int] = attrs.field(factory=list)
    gap_s: float = 0.0
    _last: float = attrs.field(factory=time.monotonic)

    async def account(self, gaps: dict[str, float]) -> None:
        """Tell how long writers waited in each step; all that was acknowledged must count."""
        for name, gap_s in gaps.items():
            print(f"{name:<28}{gap_s * 1000:6.0f} ms")
        value = await self.cluster.counter("hits").get()
        most = self.acknowledged + self.unknown + 1  # one was under way at the end
        assert self.acknowledged <= value <= most

    async def count(self) -> None:
        counter = self.cluster.counter("hits")
        while True:
            try:
                await counter.add(1)
            except OutcomeUnknown:
                self.unknown += 1
                continue
            self.acknowledged += 1
            now = time.monotonic()
            self.gap_s, self._last = max(self.gap_s, now - self._last), now

    async def hold(self, cluster: folkmoot.Cluster) -> None:
        while True:
            try:
                async with cluster.lock("one").hold():
                    self.inside += 1
                    assert self.inside == 1, "two clients are inside of one lock"
                    try:
                        await anyio.sleep(0.005)
                    finally:
                        self.inside -= 1
                    self.held += 1
            except GrantLost:
                continue

    async def publish(self) -> None:
        feed, number = self.cluster.map("feed"), 0
        while True:
            number += 1
            await feed.set("number", number)
            await anyio.sleep(0.01)

    async def watch(self) -> None:
        async with self.cluster.map("feed").watch() as changes:
            async for change in changes:
                if isinstance(change, folkmoot.Changed):
                    self.seen.append(change.value)


@contextmanager
def step(work: Work, name: str, gaps: dict[str, float]) -> Any:
    """Measure for how long writers wait in a step."""
    work.gap_s, work._last = 0.0, time.monotonic()
    yield
    gaps[name] = max(work.gap_s, time.monotonic() - work._last)


@pytest.fixture
async def servers(tmp_path: Path) -> AsyncIterator[Servers]:
    with closing(Servers(tmp_path)) as found:
        yield found


@pytest.mark.rotating
async def test_from_one_to_five_to_other_machines_and_back(servers: Servers) -> None:
    servers.start(1)
    await servers.members(1)
    url, gaps = f"folkmoot://{servers.client[1]}", dict[str, float]()
    async with folkmoot.open(url) as cluster, folkmoot.open(url) as other:
        work = Work(cluster)
        async with anyio.create_task_group() as tasks:
            for task in (work.count, work.watch, work.publish):
                tasks.start_soon(task)
            for client in (cluster, other):
                tasks.start_soon(work.hold, client)
            await _through_all_steps(servers, work, gaps)
            tasks.cancel_scope.cancel()
        await work.account(gaps)
    assert work.held > 100
    assert work.seen == [*range(work.seen[0], work.seen[-1] + 1)], "an event was lost or repeated"
    assert max(gaps.values()) < 5


async def _through_all_steps(servers: Servers, work: Work, gaps: dict[str, float]) -> None:
    with step(work, "1 to 3", gaps):
        servers.start(2)
        servers.start(3)
        await servers.members(1, 2, 3)
    with step(work, "3 to 5, killing one", gaps):
        servers.start(4)
        servers.start(5)
        await anyio.sleep(0.6)
        servers.kill(4)
        servers.start(4)
        await servers.members(1, 2, 3, 4, 5)
    for old in range(1, 6):
        new = old + 5
        with step(work, f"{old} to {new}", gaps):
            view = await servers.view()
            ids = {one.client_address: one.node_id for one in view.members}
            servers.start(new, "--replaces", str(ids[servers.client[old]]))
            if old == 3:
                await anyio.sleep(0.5)
                servers.kill(old)
            await servers.members(*range(old + 1, new + 1))
    for number in (10, 9):
        with step(work, f"without {number}", gaps):
            await servers.remove(number)
    await servers.members(6, 7, 8)
    for number in (6, 7):
        with step(work, f"without {number}", gaps):
            await servers.remove(number)
    await servers.members(8)


@pytest.mark.rotating
async def test_an_upgrade_under_load_and_the_refusal_to_go_back(
    servers: Servers, tmp_path: Path
) -> None:
    """The next release knows a higher level: it is in force once every member runs it."""
    later = tmp_path / "later"
    shutil.copytree(ROOT / "folkmoot", later / "folkmoot")
    levels = later / "folkmoot" / "core" / "protocol" / "levels.py"
    text, count = re.subn(
        r"^PROGRAM_LEVEL = \d+$", "PROGRAM_LEVEL = 99", levels.read_text(), flags=re.M
    )
    assert count == 1
    levels.write_text(text)
    for number in (1, 2, 3):
        servers.start(number)
        await servers.members(*range(1, number + 1))
    async with folkmoot.open(f"folkmoot://{servers.client[1]}") as cluster:
        work, gaps = Work(cluster), dict[str, float]()
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(work.count)
            for number in (1, 2, 3):
                assert await servers.levels() == {"": PROGRAM_LEVEL}, (
                    "one of them cannot read what would be written"
                )
                with step(work, f"upgrade of {number}", gaps):
                    servers.processes[number].terminate()
                    await anyio.to_thread.run_sync(servers.processes[number].wait)
                    servers.start(number, release=later)
                    with anyio.fail_after(60):
                        while (await servers.members(1, 2, 3)).health != "healthy":  # noqa: ASYNC110
                            await anyio.sleep(0.05)
                    await anyio.sleep(0.5)
            with anyio.fail_after(20):
                while await servers.levels() != {"": 99}:  # noqa: ASYNC110 - real processes
                    await anyio.sleep(0.05)
            tasks.cancel_scope.cancel()
        await work.account(gaps)
    servers.kill(2)
    servers.start(2)
    assert servers.processes[2].wait(20) != 0
    assert "feature level 99 is in force" in (tmp_path / "node-2.log").read_text()
