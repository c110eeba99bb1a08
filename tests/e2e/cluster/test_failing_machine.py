"""A machine of one's own that fails on real servers: it costs its resource, and is mended."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import anyio
import pytest

import folkmoot
from folkmoot.api.url import addresses_of
from folkmoot.cli.common.members import look
from folkmoot.cli.local.processes import free_ports
from tests.support.cli.program import PROGRAM, run, until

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


class Servers:
    """Three `folkmoot server` processes with a machine in a file of its own."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        ports = free_ports(6)
        self.members = [
            f"{n}=127.0.0.1:{ports[2 * n - 2]},127.0.0.1:{ports[2 * n - 1]}" for n in (1, 2, 3)
        ]
        self.url = "folkmoot://" + ",".join(one.partition(",")[2] for one in self.members)
        self.processes: dict[int, subprocess.Popen[bytes]] = {}

    def write(self, mend: str = "") -> None:
        (self.directory / "total_machine.py").write_text(MACHINE.replace("{mend}", mend))

    def start(self, node_id: int) -> None:
        members = [part for member in self.members for part in ("--member", member)]
        with (self.directory / f"log-{node_id}").open("ab") as log:
            self.processes[node_id] = subprocess.Popen(
                [
                    *(*PROGRAM, "server", "--node-id", str(node_id), *members),
                    *("--data-dir", str(self.directory / f"node-{node_id}")),
                    *("--machine", "total_machine:Total"),
                ],
                stderr=log,
                env={**os.environ, "PYTHONPATH": f"{self.directory}{os.pathsep}{os.getcwd()}"},
            )

    def stop(self, node_id: int) -> None:
        process = self.processes.pop(node_id)
        process.send_signal(signal.SIGTERM)
        assert process.wait(20) in (0, -signal.SIGTERM, 128 + signal.SIGTERM)

    def is_healthy(self) -> bool:
        async def ask() -> str:
            try:
                return (await look(addresses_of(self.url), timeout_s=2.0)).health
            except folkmoot.FolkmootError:
                return "nobody answers"

        return anyio.run(ask) == "healthy"


@contextlib.contextmanager
def three(directory: Path, mend: str = "") -> Iterator[Servers]:
    found = Servers(directory)
    found.write(mend)
    try:
        for node_id in (1, 2, 3):
            found.start(node_id)
        until(found.is_healthy)
        yield found
    finally:
        for process in found.processes.values():
            process.kill()
            process.wait()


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
        assert servers.is_healthy()

        def all_tell_it() -> bool:
            logs = [(tmp_path / f"log-{node_id}").read_text() for node_id in (1, 2, 3)]
            return all("test.total 'total' (resource" in log and "in add" in log for log in logs)

        until(all_tell_it)  # followers apply it later than the leader, which has answered
        servers.write(mend="if number else 0")
        for node_id in (1, 2, 3):
            servers.stop(node_id)
            servers.start(node_id)
            until(servers.is_healthy)
        with pytest.raises(folkmoot.ResourceBroken, match="'add' raised ZeroDivisionError"):
            anyio.run(add, 0)
        row = run("ls", "--url", servers.url).stdout.rstrip("\n").split("\t")
        assert row[0] == "total"
        assert row[-1].endswith("'add' raised ZeroDivisionError")
        assert run("resource", "delete", "total", "--url", servers.url).returncode == 0
        assert anyio.run(add, 0) == 0
        assert servers.is_healthy()


def test_a_machine_that_is_not_deterministic_is_found_out(tmp_path: Path) -> None:
    async def add() -> None:
        async with folkmoot.open(servers.url) as cluster:
            await cluster.client.resource("total", "test.total").command("add", 5, timeout=10)

    def is_told() -> bool:
        anyio.run(add)
        return "'total' is not the same on member" in run("doctor", "--url", servers.url).stdout

    with three(tmp_path, "+ __import__('os').getpid()") as servers:
        until(is_told, 60)
        logs = [tmp_path / f"log-{node_id}" for node_id in (1, 2, 3)]
        until(lambda: all("is not the same here and on member" in one.read_text() for one in logs))
        assert servers.is_healthy()
