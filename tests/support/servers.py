"""Servers as child processes."""

from __future__ import annotations

import os
import subprocess
from contextlib import contextmanager
from pathlib import Path
from unittest import mock

import anyio

from folkmoot.cli.common.members import ask, look
from folkmoot.cli.local.processes import LocalCluster, LocalServer, local_cluster, plan
from folkmoot.core.errors import FolkmootError
from folkmoot.server.reports.members import ClusterView
from tests import ROOT
from tests.support.cli.secure import PROGRAM


@contextmanager
def ready_cluster(**options):
    """Yield a `local_cluster` on free ports, once it has a leader."""
    with local_cluster(port=0, **options) as cluster:
        cluster.start()
        anyio.run(cluster.wait_ready, 30)
        yield cluster


class FlagServer(LocalServer):
    """A server that is configured by flags instead of a file."""

    flags = ()

    @property
    def arguments(self) -> list[str]:
        address = f"{self.member.peer_address},{self.member.client_address}"
        data = self.directory / str(self.node_id)
        return ["server", f"--data-dir={data}", f"--address={address}", *self.flags]


class Servers:
    """Up to ten servers, numbered from 1. Each joins those that were started before it."""

    def __init__(self, directory: Path) -> None:
        members = plan(10, 0)
        self.directory = directory
        self.local = LocalCluster(directory, [FlagServer(one, directory) for one in members])
        self.peer = {one.node_id: one.peer_address for one in members}
        self.client = {one.node_id: one.client_address for one in members}
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.programs: list[subprocess.Popen[bytes]] = []
        """Other processes to kill on closing."""

    def start(self, number: int, *flags: str, release: Path = ROOT) -> None:
        """Start a server from the source tree `release`."""
        join = ",".join(self.client[n] for n in self.processes if n != number)
        server = self.local.server(number)
        server.flags = ("--join", join, *flags) if join else flags
        path = filter(None, [str(release), os.environ.get("PYTHONPATH")])
        is_first = not self.processes and "--join" not in flags
        if is_first and release == ROOT and not (self.directory / str(number)).exists():
            subprocess.run([*PROGRAM, *server.arguments, "--create"], check=True)
        with mock.patch.dict(os.environ, PYTHONPATH=os.pathsep.join(path)):
            server.start()
        self.processes[number] = server.process

    def kill(self, number: int) -> None:
        self.local.server(number).kill()

    def close(self) -> None:
        self.local.kill()
        for process in self.programs:
            process.kill()
            process.communicate()

    async def view(self) -> ClusterView:
        up = [self.client[n] for n, one in self.processes.items() if one.poll() is None]
        return await look(up, timeout_s=1.0)

    async def members(self, *numbers: int) -> ClusterView:
        """Wait until exactly these servers are the voters."""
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
        """Return the cluster's active feature level, without the state machines' versions."""
        found: dict[str, int] = (await self.view()).best["configuration"]["levels"]
        return {name: level for name, level in found.items() if not name}

    async def remove(self, number: int) -> None:
        """Remove a server's member, as `folkmoot member remove` does."""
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
