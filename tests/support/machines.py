"""Machines with a server each, which tests start, kill and ask."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import anyio

from folkmoot.cli.common.members import ask, look
from folkmoot.cli.local.processes import free_ports
from folkmoot.core.errors import FolkmootError
from folkmoot.views.members import ClusterView
from tests import ROOT

COUNT = 10


class Machines:
    """Ten machines, numbered from 1, with a server each once it is started."""

    def __init__(self, directory: Path) -> None:
        ports = free_ports(2 * COUNT)
        self.directory = directory
        self.peer = {n: f"127.0.0.1:{ports[2 * n - 2]}" for n in range(1, COUNT + 1)}
        self.client = {n: f"127.0.0.1:{ports[2 * n - 1]}" for n in range(1, COUNT + 1)}
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.programs: list[subprocess.Popen[bytes]] = []
        """What runs beside them."""
        self.release: dict[int, Path] = {}
        """Where the program of a machine lies, if it is another one than this."""

    def start(self, number: int, *more: str) -> None:
        join = ",".join(self.client[n] for n in self.processes if n != number)
        arguments = ["--data-dir", str(self.directory / str(number))]
        arguments += ["--address", f"{self.peer[number]},{self.client[number]}"]
        arguments += ["--join", join] if join else []
        with (self.directory / f"{number}.log").open("ab") as output:
            self.processes[number] = subprocess.Popen(
                [sys.executable, "-m", "folkmoot.cli", "server", *arguments, *more],
                stdout=output,
                stderr=output,
                cwd=self.release.get(number, ROOT),
            )

    def kill(self, number: int) -> None:
        self.processes[number].kill()
        self.processes[number].wait()

    def end(self) -> None:
        for process in (*self.processes.values(), *self.programs):
            process.kill()
            process.communicate()

    async def view(self) -> ClusterView:
        up = [self.client[n] for n, one in self.processes.items() if one.poll() is None]
        return await look(up, timeout_s=1.0)

    async def members(self, *numbers: int) -> ClusterView:
        """Wait until these machines have the votes."""
        wanted = {self.client[number] for number in numbers}
        with anyio.fail_after(60):
            while True:
                try:
                    view = await self.view()
                except FolkmootError:
                    continue
                state = view.best["configuration"]
                voters = {one.client_address for one in view.members if one.voter}
                is_over = state["committed"] and not state["joint"] and view.leader is not None
                if is_over and voters == wanted and len(view.members) == len(wanted):
                    return view
                await anyio.sleep(0.02)

    async def levels(self) -> dict[str, int]:
        """What is in force, of the program's levels."""
        found: dict[str, int] = (await self.view()).best["configuration"]["levels"]
        return {name: level for name, level in found.items() if not name}

    async def remove(self, number: int) -> None:
        """Remove the member of a machine, as `folkmoot member remove` does."""
        with anyio.fail_after(60):
            while True:
                try:
                    view = await self.view()
                    found = [m for m in view.members if m.client_address == self.client[number]]
                    if not found:
                        break
                    assert view.leader is not None, "nobody leads"
                    question = found[0].node_id, view.best["configuration"]["index"], False
                    address = view.leader.client_address
                    await ask(address, "remove_member", *question, timeout_s=2.0)
                except (FolkmootError, AssertionError):
                    await anyio.sleep(0.05)
