"""One cell from start to verdict. It runs as process 1 of namespaces of its own."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import islice
from pathlib import Path

from tests.testbeds.cells.availability import demands, sessions_survive
from tests.testbeds.cells.checks import CHECKS, EVENT_CHECKS
from tests.testbeds.cells.client import FINAL_READER
from tests.testbeds.cells.faults import FAULTS, sequence_of
from tests.testbeds.cells.plan import Plan, Result
from tests.testbeds.cells.system import CellFailed, wait_until
from tests.testbeds.cells.testbed import FOLKMOOT, HISTORY, Server, Testbed
from tests.testbeds.cells.workloads import WORKLOADS, workloads_of

FAULT_S = 2.0, 4.0
"""A fault lasts for a time between these, and until the clients are served."""
SERVED_WITHIN_S = 10.0
SUCCESSES_MIN = 5
"""Of every workload: before the first fault, and again after each one is healed."""


class Cell:
    def __init__(self, directory: Path) -> None:
        self.plan = Plan.load(directory)
        self.bed = Testbed(directory, self.plan)
        self.result = Result()
        self.sequence = sequence_of(self.plan.fault, self.plan.rounds, self.plan.seed)
        self.stage = "at the start"

    def run(self) -> Result:
        try:
            self.bed.start()
            leader = self.settle()
            first_term = leader.status()["term"]
            for number, name in enumerate(self.sequence):
                servers = self.bed.random.sample(self.bed.servers, len(self.bed.servers))
                hits_leader = number % 3 != 1
                servers.sort(key=lambda server: (server is leader) != hits_leader)
                self.bed.leader_name = leader.name
                self.round(name, servers, hits_leader=hits_leader)
                leader = self.settle()
            self.result.terms = leader.status()["term"] - first_term
            self.finish()
            for check in CHECKS:
                self.result.problems += islice(check(self.bed.notes.read()), 3)
        except CellFailed as failure:
            self.result.problems.append(f"{self.stage}: {failure}")
        for program in (*self.bed.clients, *self.bed.servers):
            if program.should_run:
                if program.has_ended():
                    self.result.problems.append(program.describe_exit())
                program.process.kill()
        self.count()
        self.result.problems += sessions_survive(self.bed.notes.read())
        self.result.problems += [*self.check_logs(), *self.check_history()]
        return self.result

    def settle(self) -> Server:
        """Wait until every server, client and workload is back at work; return the leader."""
        self.bed.wait_healthy()
        self.bed.wait_clients_started()
        since = time.monotonic()
        self.bed.wait_served(self.bed.clients, since, SERVED_WITHIN_S)

        def lagging() -> list[str]:
            done = Counter(
                one["of"] for one in self.bed.notes.read()["success"] if one["at"] > since
            )
            return [
                name for name in workloads_of(self.plan.primitive) if done[name] < SUCCESSES_MIN
            ]

        try:
            wait_until(f"{SUCCESSES_MIN} successes", lambda: not lagging())
        except CellFailed as failure:
            raise CellFailed(f"{failure} of {', '.join(lagging())}") from None
        return self.bed.wait_healthy()

    def round(self, name: str, servers: list[Server], *, hits_leader: bool) -> None:
        bed, fault = self.bed, FAULTS[name]
        bed.random.shuffle(bed.clients)
        served = {"all": bed.clients, "all but the first": bed.clients[1:], "none": []}[
            fault.serves
        ]
        began = time.monotonic()
        with self.struck(name, servers):
            if served:
                writes_at = bed.wait_served(served, time.monotonic(), SERVED_WITHIN_S)
                if hits_leader and fault.is_timed:
                    self.result.recoveries_s += [at - began for at in writes_at]
            if self.plan.second_faults:
                self.strike_again()

    def strike_again(self) -> None:
        """Add a second fault, aimed at the present leader. The two may leave no majority."""
        roles = {one: status["role"] for one in self.bed.servers if (status := one.try_status())}
        if roles:
            servers = sorted(roles, key=lambda server: roles[server] != "leader")
            self.bed.leader_name = servers[0].name
            with self.struck(self.bed.random.choice(self.plan.second_faults), servers):
                pass

    @contextmanager
    def struck(self, name: str, servers: list[Server]) -> Iterator[None]:
        self.enter_stage(f"during {name} of {servers[0].name}")
        self.bed.notes.add("strike", clients=[client.name for client in self.bed.clients])
        ends_at = time.monotonic() + self.bed.random.uniform(*FAULT_S)
        with contextmanager(FAULTS[name].strike)(self.bed, servers):
            yield
            time.sleep(max(0, ends_at - time.monotonic()))
        self.result.faults += name != "none"
        self.enter_stage(f"after {name} of {servers[0].name}")

    def enter_stage(self, stage: str) -> None:
        self.stage = stage
        self.bed.notes.add("stage", stage=stage, time_in_logs=time.strftime("%X"))

    def finish(self) -> None:
        self.enter_stage("at the end")
        clients, read = self.bed.clients, self.bed.notes.read
        for client in clients:
            assert client.process.stdin is not None
            client.process.stdin.close()
        wait_until("every call returns", lambda: len(read()["finished"]) == len(clients))
        self.bed.start_client(FINAL_READER).expect_end(0)
        with suppress(CellFailed):  # the checks will say what is missing
            wait_until(
                "the last events arrive",
                lambda: not any(any(check(read())) for check in EVENT_CHECKS),
                SERVED_WITHIN_S,
            )

    def count(self) -> None:
        notes, result = self.bed.notes.read(), self.result
        result.successes, result.errors = len(notes["success"]), len(notes["error"])
        result.events = len(notes["event"]) + len(notes["message"])
        result.sessions_lost, result.demands = len(notes["session lost"]), demands(notes)

    def check_logs(self) -> Iterator[str]:
        for log in sorted(self.bed.directory.glob("*.log")):
            if "Traceback" in log.read_text():
                yield f"{log.name} has a traceback"

    def check_history(self) -> Iterator[str]:
        history = self.bed.directory / HISTORY
        picture = history.with_suffix(".html")
        command = [*FOLKMOOT, "--json", "check", str(history), f"--html={picture}"]
        done = subprocess.run(command, capture_output=True, text=True)
        history.with_name("check.json").write_text(done.stdout)
        if done.returncode:
            yield f"`folkmoot check {history}` exited with {done.returncode} {done.stderr.strip()}"
            return
        checked = Counter({one["type"]: one["checked"] for one in json.loads(done.stdout)["types"]})
        self.result.calls_checked = checked.total()
        for name in workloads_of(self.plan.primitive):
            if checked[WORKLOADS[name].primitive or name] < SUCCESSES_MIN:
                yield f"fewer than {SUCCESSES_MIN} calls of {name} were checked"


if __name__ == "__main__":
    if os.getpid() != 1:
        sys.exit("A cell changes mounts and firewall rules: start it with `make faults`.")
    Cell(Path(sys.argv[1])).run().save(Path(sys.argv[1]))
