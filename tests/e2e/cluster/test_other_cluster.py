"""The address of a member may lead to another cluster: the member is dead, or behind a tunnel."""

from __future__ import annotations

import shutil
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import anyio
import anyio.to_thread
import attrs
import pytest

import folkmoot
from folkmoot.cli import app
from folkmoot.cli.common import members
from folkmoot.cli.common.server_questions import Expected
from folkmoot.cli.local.processes import plan
from folkmoot.core.config import JoinConfig
from folkmoot.core.errors import ConnectionLost, OtherCluster
from folkmoot.server import joining
from tests.support.asyncio_only import anyio_backend  # noqa: F401
from tests.support.cli.fakes import answer


@pytest.fixture
async def two(tmp_path: Path) -> AsyncIterator[tuple[str, str]]:
    """Two clusters that both say that they are where the first is. Yields where each is."""
    first, second = plan(2, 0)
    said = {"peer_address": first.peer_address, "client_address": first.client_address}
    behind = {"peer_listen": second.peer_address, "client_listen": second.client_address}
    settings: list[dict[str, Any]] = [said, said | behind]
    one, other = (
        folkmoot.Node(folkmoot.NodeConfig(data_dir=str(tmp_path / str(n)), **more))
        for n, more in enumerate(settings)
    )
    async with one, other:
        yield first.client_address, second.client_address


async def test_the_backup_is_of_the_cluster_that_was_named(
    two: tuple[str, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    url = f"folkmoot://{two[1]}"
    async with folkmoot.open(url) as cluster:
        await cluster.value("whose").set("the second's")
    for line in (
        "snapshot save backup",
        "snapshot restore backup --no-successor --embedded --data-dir back",
    ):
        assert await anyio.to_thread.run_sync(app.run, ["--url", url, *line.split()]) == 0
    async with folkmoot.open("./back") as cluster:
        assert await cluster.value("whose").get() == "the second's"


async def test_a_question_for_a_member_is_not_put_to_another_server(two: tuple[str, str]) -> None:
    async with folkmoot.open(f"folkmoot://{two[1]}") as cluster:
        await cluster.wait_ready(20)
    (member,) = (await members.look([two[1]], timeout_s=10)).members
    with pytest.raises(OtherCluster):
        await members.ask(two[0], "status", timeout_s=10, who=Expected(member.cluster_id, 1))
    with pytest.raises(ConnectionLost, match="reached member 1, not 2"):  # as a balancer may
        await members.ask_member(attrs.evolve(member, node_id=2), "drain", True, timeout_s=10)
    await members.ask_member(attrs.evolve(member, node_id=2), "status", timeout_s=10, or_any=True)
    assert not (await members.look([two[1]], timeout_s=10)).members[0].is_drained


@pytest.mark.parametrize(("stranger", "given"), [("ff", "c:1"), ("", "c:3 c:1")])
async def test_a_view_leaves_out_a_stranger_with_a_higher_term(
    monkeypatch: pytest.MonkeyPatch, stranger: str, given: str
) -> None:
    """Reproduces `member remove 3`, which removed member 3 of the stranger's cluster."""
    answers = {
        "c:1": answer(1, "leader", 2),
        "c:2": answer(2, "follower", 2),
        "c:3": answer(3, "leader", 9) | {"cluster_id": stranger},
    }

    async def ask(address: str, *_: object, **__: object) -> Any:
        return answers[address]

    monkeypatch.setattr(members, "ask", ask)
    view = await members.look(given.split(), timeout_s=1)
    assert [one.role for one in view.members] == ["leader", "follower", "down"]
    assert view.members[2].trouble == "another server answers at its address"


async def test_a_blank_server_leads_commands_into_no_cluster(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def ask(address: str, *_: object, **__: object) -> Any:
        blank = answer(1, "follower", 0) | {"cluster_id": ""}
        return blank if address == "c:1" else answer(2, "leader", 2)

    monkeypatch.setattr(members, "ask", ask)
    assert (await members.look(["c:1"], timeout_s=1)).leader is None


async def test_a_program_that_opens_a_servers_directory_waits_for_its_clients(
    tmp_path: Path,
) -> None:
    """They are alive, and count on their locks, unlike those of a program that was killed."""
    (own,) = plan(1, 0)
    config = folkmoot.NodeConfig(
        data_dir=str(tmp_path / "data"),
        peer_address=own.peer_address,
        client_address=own.client_address,
    )
    async with (
        folkmoot.Node(config),
        folkmoot.open(f"folkmoot://{own.client_address}") as remote,
        remote.lock("l"),
    ):
        shutil.copytree(tmp_path / "data", tmp_path / "stopped")
    async with folkmoot.open(tmp_path / "stopped") as cluster:
        assert (await cluster.lock("l").describe()).holder is not None


async def test_a_server_that_joins_follows_a_hint_only_into_the_same_cluster(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    asked: list[tuple[str, bytes]] = []
    errors = [joining.Elsewhere("leader:2", b"ours"), OtherCluster("not here"), EOFError()]

    async def ask_server(_: object, address: str, __: object, cluster_id: bytes) -> None:
        asked.append((address, cluster_id))
        raise errors.pop(0)

    monkeypatch.setattr(joining, "ask_server", ask_server)
    config = folkmoot.NodeConfig(
        peer_address="a:1", client_address="a:2", join=JoinConfig(addresses="given:2")
    )
    transport: Any = type("Transport", (), {"identity": ""})
    with pytest.raises(EOFError):
        await joining.join(transport, config, b"", {}, {})
    assert asked == [("given:2", b""), ("leader:2", b"ours"), ("given:2", b"")]


@pytest.mark.parametrize("join", [JoinConfig(replaces=3), JoinConfig(votes=False)])
async def test_a_server_that_was_meant_to_join_begins_no_cluster(join: JoinConfig) -> None:
    (own,) = plan(1, 0)
    addresses: dict[str, Any] = {
        "peer_address": own.peer_address,
        "client_address": own.client_address,
    }
    with pytest.raises(folkmoot.ConfigError, match="need --join"):
        async with folkmoot.Node(folkmoot.NodeConfig(join=join, **addresses)):
            pass


async def test_a_program_whose_url_leads_to_two_clusters_changes_neither(
    two: tuple[str, str],
) -> None:
    for address in two:  # a server whose cluster has not begun cannot say which it is
        async with folkmoot.open(f"folkmoot://{address}") as cluster:
            await cluster.wait_ready(20)
    for _ in range(10):  # either may answer first
        with pytest.raises(OtherCluster, match="correct the list"):
            async with folkmoot.open(f"folkmoot://{two[0]},{two[1]}") as cluster:
                await cluster.counter("visits").add(1)
    for address in two:
        async with folkmoot.open(f"folkmoot://{address}") as cluster:
            assert await cluster.counter("visits").get() == 0
