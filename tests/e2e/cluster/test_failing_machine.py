"""A machine of one's own that fails on real servers: it costs its resource, and is mended."""

from __future__ import annotations

import contextlib
import os
import signal
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any
from unittest import mock

import anyio
import pytest

import folkmoot
from folkmoot.cli.common.members import look
from folkmoot.cli.local.processes import LocalCluster
from tests.support.cli.program import run
from tests.support.polling import wait_until
from tests.support.servers import ready_cluster

MACHINE = """
import folkmoot

class Total(folkmoot.Machine):
    type_name = "test.total"

    def __init__(self, config):
        self.total = 0

    @folkmoot.command
    def add(self, context, number: int) -> int:
        self.total += 100 // number {mend}
        return self.total

    def snapshot(self):
        return self.total

    def restore(self, data):
        self.total = data
"""


def is_healthy(servers: LocalCluster) -> bool:
    try:
        return anyio.run(partial(look, servers.addresses, timeout_s=2.0)).health == "healthy"
    except folkmoot.FolkmootError:
        return False


def write_machine(directory: Path, mend: str) -> None:
    (directory / "total_machine.py").write_text(MACHINE.replace("{mend}", mend))


@contextlib.contextmanager
def three(directory: Path, mend: str = "") -> Iterator[LocalCluster]:
    write_machine(directory, mend)
    with (
        mock.patch.dict(os.environ, PYTHONPATH=f"{directory}{os.pathsep}{os.getcwd()}"),
        ready_cluster(data=str(directory), machines=["total_machine:Total"]) as servers,
    ):
        wait_until(lambda: is_healthy(servers))
        yield servers


@pytest.mark.rotating
def test_a_machine_that_fails_is_mended_while_the_cluster_serves(tmp_path: Path) -> None:
    """It stopped all three servers, for good."""

    async def add(number: int) -> Any:
        async with folkmoot.open(servers.url) as cluster:
            total = cluster.client.resource("total", "test.total")
            return await total.command("add", number, timeout=10)

    with three(tmp_path) as servers:
        assert anyio.run(add, 5) == 20
        for _ in range(2):
            with pytest.raises(folkmoot.ResourceBroken, match="'add' raised ZeroDivisionError"):
                anyio.run(add, 0)
        assert is_healthy(servers)

        def all_tell_it() -> bool:
            logs = [one.log_path.read_text() for one in servers.servers]
            return all("test.total 'total' (resource" in log and "in add" in log for log in logs)

        wait_until(all_tell_it)  # followers apply it later than the leader, which has answered
        write_machine(tmp_path, "if number else 0")
        for server in servers.servers:
            server.signal(signal.SIGTERM)
            assert server.process.wait(20) in (0, -signal.SIGTERM, 128 + signal.SIGTERM)
            server.start()
            wait_until(lambda: is_healthy(servers))
        with pytest.raises(folkmoot.ResourceBroken, match="'add' raised ZeroDivisionError"):
            anyio.run(add, 0)
        row = run("ls", "--url", servers.url).stdout.rstrip("\n").split("\t")
        assert row[0] == "total"
        assert row[-1].endswith("'add' raised ZeroDivisionError")
        assert run("resource", "delete", "total", "--url", servers.url).returncode == 0
        assert anyio.run(add, 0) == 0
        assert is_healthy(servers)


@pytest.mark.rotating
def test_a_machine_that_is_not_deterministic_is_found_out(tmp_path: Path) -> None:
    async def add() -> None:
        async with folkmoot.open(servers.url) as cluster:
            await cluster.client.resource("total", "test.total").command("add", 5, timeout=10)

    def is_broken() -> bool:
        try:
            anyio.run(add)
        except folkmoot.ResourceBroken as error:
            return "its results differed between members" in str(error)
        return False

    with three(tmp_path, "+ __import__('os').getpid()") as servers:
        wait_until(is_broken, 60, 0.05)
        assert "'total'" in run("doctor", "--url", servers.url).stdout
        assert is_healthy(servers)
