"""Members that were started without a machine that the others have, or marked alone."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import anyio
import pytest

import folkmoot
from folkmoot.cli import app
from folkmoot.core.state.machine_faults import MachineMissing, Outvoted
from folkmoot.server.node import Node
from folkmoot.server.storage.metadata.known_faults import NAME
from tests.support.core.sample_machines import Novelty
from tests.support.nodes import Nodes
from tests.support.polling import until

MISSING = "a machine is missing here for test[.]novelty 'new' "


@pytest.fixture
def three(tmp_path: Path) -> Nodes:
    return Nodes(tmp_path)


@asynccontextmanager
async def majority(three: Nodes) -> AsyncIterator[folkmoot.Cluster]:
    """Members 1 and 2, which know the new machine."""
    async with three.node(1, [Novelty]) as one, three.node(2, [Novelty]):
        config = folkmoot.ClientConfig(prefer_leader=False)
        async with folkmoot.open(f"folkmoot://{one.client_address}", config=config) as cluster:
            yield cluster


async def caught_up(node: Node, cluster: folkmoot.Cluster) -> None:
    index = await cluster.map("known").set("a", 1)
    await until(lambda: node.status()["applied_index"] >= index)


class Newer(Novelty):
    """Its next version."""

    @folkmoot.command
    def reuse(self, context: folkmoot.Context) -> int:
        return context.index


async def test_a_command_that_a_member_lacks_is_refused_until_it_is_upgraded(three: Nodes) -> None:
    """Reproduces members that differed for good after a rolling upgrade, in silence."""
    config = folkmoot.ClientConfig(prefer_leader=False)
    async with (
        three.node(1, [Newer]) as one,
        three.node(2, [Newer]),
        folkmoot.open(f"folkmoot://{one.client_address}", config=config) as cluster,
    ):
        new = cluster.resource(Newer, "new", {})
        async with three.node(3, [Novelty]) as third:
            await caught_up(third, cluster)
            await new.command("use")
            with pytest.raises(folkmoot.BadCommand, match=r"member 3 does not know .* 'reuse'"):
                await new.command("reuse")
        async with three.node(3, [Newer]) as third:
            await caught_up(third, cluster)
            await new.command("reuse")


async def test_a_machine_that_a_member_has_never_had_is_refused_while_it_is_away(
    three: Nodes,
) -> None:
    """Reproduces a member that was stopped by a command which was taken while it was down."""
    async with majority(three) as cluster, three.node(3) as third:
        await caught_up(third, cluster)
        with pytest.raises(folkmoot.BadCommand, match="member 3 does not know version 1 of"):
            await cluster.resource(Novelty, "new", {}).command("use")
    async with majority(three) as cluster:
        await cluster.map("known").set("a", 2)
        with pytest.raises(folkmoot.BadCommand, match="member 3 is unreachable, and may not know"):
            await cluster.resource(Novelty, "new", {}).command("use")


async def test_a_member_that_was_started_once_without_a_machine_holds_nobody_up(
    three: Nodes,
) -> None:
    async with majority(three) as cluster:
        async with three.node(3, [Novelty]) as third:
            await caught_up(third, cluster)
        async with three.node(3) as third:
            await caught_up(third, cluster)
            with pytest.raises(folkmoot.BadCommand, match="member 3 does not know version 1 of"):
                await cluster.resource(Novelty, "new", {}).command("use")
        with anyio.fail_after(10):
            while True:
                try:
                    await cluster.resource(Novelty, "new", {}).command("use")
                    break
                except folkmoot.BadCommand:
                    await anyio.sleep(0.05)  # the link has not ended yet
        third = three.node(3)
        with pytest.raises(MachineMissing, match=MISSING):
            async with third:
                await third.wait_stopped()
        with pytest.raises(MachineMissing, match=MISSING):
            await three.node(3).__aenter__()  # before it serves anybody
        async with three.node(3, [Novelty]) as third:
            await caught_up(third, cluster)


async def test_a_mark_on_one_member_alone_is_removed_when_the_others_contradict(
    three: Nodes,
) -> None:
    """It stopped at each start, for ever, with the right machine, too."""
    async with majority(three) as cluster:
        async with three.node(3, [Novelty]) as third:
            index = await cluster.resource(Novelty, "new", {}).command("use")
            await caught_up(third, cluster)
        line = ["log", "quarantine", str(three.directory / "3"), str(index), str(index), "use"]
        assert await anyio.to_thread.run_sync(app.run, line) == 0
        third = three.node(3, [Novelty])
        with pytest.raises(Outvoted, match="so the mark is removed: start this one again"):
            async with third:
                await third.wait_stopped()
        async with three.node(3, [Novelty]) as third:
            await caught_up(third, cluster)
            await anyio.sleep(1)  # what it says of itself now is not contradicted
            await caught_up(third, cluster)
            assert not third.server.replica.multiplexer.directory.broken
    assert (three.directory / "3" / NAME).exists()
