"""The processes of a cell: five servers and three clients, each on a host of its own."""

from __future__ import annotations

import itertools
import os
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from random import Random
from typing import Any

import anyio

import folkmoot
from folkmoot.cli.common.members import ask
from folkmoot.runtime.system.processes import ending
from tests.testbeds.cells.clock import Clock
from tests.testbeds.cells.disk import Disk
from tests.testbeds.cells.network import Host
from tests.testbeds.cells.notes import Notes
from tests.testbeds.cells.plan import Plan
from tests.testbeds.cells.system import CellFailed, wait_until

SERVERS, CLIENTS = 5, 3
FOLKMOOT = sys.executable, "-m", "folkmoot"
HISTORY = "history.ndjson"
RESERVE_BYTES = 4 << 20
SETTINGS = (
    # Small, so that faults meet new segments, compactions and snapshot transfers.
    "storage.segment_bytes=16384",
    "storage.compaction_log_bytes=16384",
    "storage.log_keep_bytes=16384",
    f"storage.reserve_bytes={RESERVE_BYTES}",
)


class Program(Host):
    """A host with one process."""

    process: subprocess.Popen[bytes]

    def __init__(self, directory: Path, name: str) -> None:
        super().__init__(directory)
        self.name = name
        self.log = directory / f"{name}.log"
        self.command: list[str] = []
        self.environment: dict[str, str] = {}
        self.should_run = False

    def start(self) -> None:
        inherited = {key: text for key, text in os.environ.items() if "FOLKMOOT_" not in key}
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                [*self.enter, *self.command],
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                env=inherited | self.environment,
                start_new_session=True,  # Linux shares a busy CPU out by session
            )
        self.should_run = True

    def has_ended(self) -> bool:
        return self.process.poll() is not None

    def expect_end(self, status: int, saying: str = "") -> None:
        wait_until(f"{self.name} ends", self.has_ended)
        if self.process.returncode != status or saying not in self.describe_exit():
            raise CellFailed(self.describe_exit())
        self.should_run = False

    def describe_exit(self) -> str:
        text = self.log.read_text().rstrip("\n +-")  # the frame around an exception group
        last_lines = " / ".join(line.lstrip(" |") for line in text.splitlines()[-3:])
        return f"{self.name} {ending(self.process.returncode)}: {last_lines}"


class Server(Program):
    def __init__(self, directory: Path, name: str, plan: Plan) -> None:
        super().__init__(directory, name)
        self.client_address = f"{self.ip}:7400"
        self.addresses = f"{self.ip}:7410,{self.client_address}"
        volume = directory / name
        volume.mkdir()
        self.command = [*FOLKMOOT, "server", "--insecure", f"--data-dir={volume / 'data'}"]
        self.command += [f"--set={setting}" for setting in (*SETTINGS, *plan.settings)]
        if plan.has_disks:
            self.disk = Disk(volume)
        if plan.has_clocks:
            self.clock = Clock(directory / f"{name}.clock")
            self.environment = self.clock.environment

    def try_status(self) -> dict[str, Any] | None:
        try:
            return dict(anyio.run(lambda: ask(self.client_address, "status", timeout_s=1)))
        except folkmoot.Unavailable:
            return None

    def status(self) -> dict[str, Any]:
        return wait_until(f"{self.name} answers", self.try_status)


class Testbed:
    def __init__(self, directory: Path, plan: Plan) -> None:
        self.directory, self.plan = directory, plan
        self.random = Random(f"{plan.seed} {plan.fault} {plan.primitive}")
        self.notes = Notes(directory, "cell")
        self.servers: list[Server] = []
        self.clients: list[Program] = []
        self.leader_name = ""
        """The leader before the latest fault."""
        self._server_numbers, self._client_numbers = itertools.count(1), itertools.count(1)
        self._backends = itertools.cycle(["asyncio", "trio"])

    def start(self) -> None:
        first = {node_id: self.add_server() for node_id in range(1, SERVERS + 1)}
        members = [f"--member={node_id}={server.addresses}" for node_id, server in first.items()]
        for node_id, server in first.items():
            server.command += [f"--node-id={node_id}", *members]
            server.start()
        self.wait_healthy()
        self.clients = [self.start_client() for _ in range(CLIENTS)]

    def add_server(self) -> Server:
        server = Server(self.directory, f"server-{next(self._server_numbers)}", self.plan)
        self.servers.append(server)
        return server

    def start_client(self, name: str = "") -> Program:
        client = Program(self.directory, name or f"client-{next(self._client_numbers)}")
        client.command = [sys.executable, "-m", "tests.testbeds.cells.client", str(self.directory)]
        client.command += [client.name, next(self._backends), *self.addresses()]
        client.environment = {"FOLKMOOT_HISTORY": str(self.directory / HISTORY)}
        client.start()
        return client

    def addresses(self) -> list[str]:
        return [server.client_address for server in self.servers]

    @contextmanager
    def impaired(
        self, down: Sequence[Server] = (), cut: Sequence[tuple[Program, Program]] = ()
    ) -> Iterator[None]:
        """Record the `Impairment` that lasts for this block, and until `down` answer again."""
        fields = {
            "began": time.monotonic(),
            "servers": [server.name for server in self.servers],
            "leader": self.leader_name,
            "down": [server.name for server in down],
            "cut": [(one.name, other.name) for one, other in cut],
        }
        try:
            yield
            for server in down:
                server.status()
        finally:
            self.notes.add("impairment", impairment=fields | {"ended": time.monotonic()})

    def check_alive(self) -> None:
        for program in (*self.servers, *self.clients):
            if program.should_run and program.has_ended():
                raise CellFailed(program.describe_exit())

    def wait_healthy(self) -> Server:
        """Wait until all servers vote, follow one leader and have caught up; return the leader."""
        leader = wait_until("all servers vote and follow one leader", self._agreed_leader)
        index = leader.status()["commit_index"]
        wait_until(
            f"all servers apply entry {index}",
            lambda: all(server.status()["applied_index"] >= index for server in self.servers),
        )
        return leader

    def _agreed_leader(self) -> Server | None:
        self.check_alive()
        leaders = set()
        for server in self.servers:
            status = server.try_status()
            if status is None or status["configuration"]["joint"]:
                return None
            voters = {one["client_address"] for one in status["members"] if one["voter"]}
            leaders.add(status["leader_address"] if voters == set(self.addresses()) else None)
        return next((one for one in self.servers if leaders == {one.client_address}), None)

    def wait_clients_started(self) -> None:
        """Python takes seconds to start on a busy machine, which says nothing about the cluster."""
        names = {client.name for client in self.clients}
        wait_until(
            "the clients start",
            lambda: names <= {one["by"] for one in self.notes.read()["started"]},
        )

    def wait_served(self, clients: Sequence[Program], since: float, limit_s: float) -> list[float]:
        """Wait until each client has done a write begun after `since`; return when each had."""

        def first_writes() -> list[float] | None:
            self.check_alive()
            probes = reversed(self.notes.read()["probe"])
            first = {note["by"]: note["at"] for note in probes if note["began"] > since}
            times = [first[client.name] for client in clients if client.name in first]
            return times if len(times) == len(clients) else None

        return wait_until("every client that reaches a majority writes", first_writes, limit_s)
