"""`member`, `drain`, `recover` and `up --add`, as an operator types them."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import attrs
import pytest

from folkmoot.cli.common.exits import ExitCode
from tests.support.cli.program import PROGRAM
from tests.support.cli.runner import Done, cli
from tests.support.servers import Servers


@attrs.frozen
class Operator:
    """Somebody with a terminal, and servers."""

    servers: Servers
    capture: pytest.CaptureFixture[str]

    def run(self, *arguments: str) -> Done:
        """Run a command line in this process; its output is a pipe's."""
        up = [self.servers.client[n] for n, one in self.servers.processes.items() if not one.poll()]
        done = cli(arguments, code=None, url="folkmoot://" + ",".join(up), capture=self.capture)
        assert "Traceback" not in done.err, done.err
        return done

    def does(self, *arguments: str) -> Done:
        """The same, which must succeed."""
        done = self.run(*arguments)
        assert done.code == ExitCode.OK, done
        return done

    def parts(self) -> dict[int, str]:
        return {int(row[0]): row[1] for row in self.does("member", "ls").rows}

    def drained(self) -> list[str]:
        rows = json.loads(self.does("--json", "member", "ls").out)
        return [str(row["node_id"]) for row in rows if row["drained"]]

    def begin(self, *numbers: int) -> None:
        """Start a cluster of machine 1, with a value, and add the others one by one."""
        self.servers.start(1)
        self.does("set", "users", "ann", "1", "--type=text")
        self.grow(*numbers)

    def grow(self, *numbers: int) -> None:
        for number in numbers:
            self.servers.start(number)
            self.does("member", "add", self.address(number))

    def watches(self, name: str, *numbers: int) -> subprocess.Popen[bytes]:
        """Start a program that knows these servers, and is told what happens to a map."""
        url = "folkmoot://" + ",".join(self.servers.client[number] for number in numbers)
        program = subprocess.Popen(
            [*PROGRAM, "--url", url, "watch", name, "--initial", "--json"], stdout=subprocess.PIPE
        )
        self.servers.programs.append(program)
        return program

    def address(self, number: int) -> str:
        return f"{self.servers.peer[number]},{self.servers.client[number]}"


@pytest.fixture
def operator(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> Iterator[Operator]:
    with closing(Servers(tmp_path)) as servers:
        yield Operator(servers, capfd)


def test_a_reader_that_the_leader_cannot_reach_is_reported(operator: Operator) -> None:
    operator.begin()
    elsewhere = operator.servers.peer[3]
    operator.servers.start(2, "--reader", "--set", f"peer_listen={elsewhere}")
    done = operator.run("--timeout", "3", "member", "add", operator.address(2), "--reader")
    assert done.code == ExitCode.OUTCOME_UNKNOWN
    assert f"the leader cannot reach it at {operator.servers.peer[2]}" in done.err
    assert "folkmoot member remove 2" in done.err


def test_a_reader_is_added(operator: Operator) -> None:
    operator.begin()
    operator.servers.start(2, "--reader")
    operator.does("member", "add", operator.address(2), "--reader")
    assert operator.parts() == {1: "voter", 2: "learner"}


@pytest.mark.rotating
def test_members_come_change_their_parts_and_go(operator: Operator) -> None:
    servers = operator.servers
    operator.begin()
    servers.start(2)
    added = operator.does("member", "add", operator.address(2))
    assert f"--join {servers.client[1]}" in added.err, "it says how such a server is started"
    assert "with two voters" in added.err
    operator.grow(3)
    assert operator.parts() == {1: "voter", 2: "voter", 3: "voter"}

    operator.does("member", "demote", "3")
    assert operator.parts()[3] == "learner"
    operator.does("member", "replace", "2", "3")
    assert operator.parts() == {1: "voter", 3: "voter"}
    assert servers.processes.pop(2).wait(10) == ExitCode.CANNOT_START, "it has left"

    servers.start(4, "--reader")
    operator.does("member", "add", operator.address(4), "--reader")
    assert operator.parts()[4] == "learner"
    assert "folkmoot member promote 4" in operator.run("member", "add", operator.address(4)).err
    operator.does("member", "promote", "4")
    operator.does("member", "remove", "1")
    assert operator.parts() == {3: "voter", 4: "voter"}
    assert servers.processes.pop(1).wait(10) == ExitCode.CANNOT_START
    assert operator.does("get", "users", "ann").out == "1\n"


@pytest.mark.rotating
def test_a_removal_that_would_lose_the_quorum_is_refused_with_a_remedy(operator: Operator) -> None:
    operator.begin(2, 3)
    operator.servers.kill(3)
    refused = operator.run("member", "remove", "2")
    assert refused.code != ExitCode.OK
    assert "Replace or remove [3] first" in refused.err
    assert operator.run("member", "remove", "9").code != ExitCode.OK
    operator.does("member", "remove", "3")
    assert operator.parts() == {1: "voter", 2: "voter"}
    operator.servers.kill(2)
    stuck = operator.run("member", "remove", "2")
    assert stuck.code != ExitCode.OK
    assert "folkmoot recover" in stuck.err


@pytest.mark.rotating
def test_a_drained_member_leads_nothing_until_that_is_undone(operator: Operator) -> None:
    operator.begin(2, 3)
    leader = operator.does("leader", "show").rows[0][0]
    assert (
        "may be stopped" in operator.does("drain", leader).out + operator.capture.readouterr().err
    )
    assert operator.does("leader", "show").rows[0][0] != leader
    drained = json.loads(operator.does("--json", "member", "ls").out)
    assert [str(row["node_id"]) for row in drained if row["drained"]] == [leader]
    operator.does("drain", leader, "--undo")
    assert not any(
        row["drained"] for row in json.loads(operator.does("--json", "member", "ls").out)
    )
    assert operator.run("drain", "9").code == ExitCode.USAGE


def test_the_only_server_is_not_drained(operator: Operator) -> None:
    """Reproduces a command that waited for ever for somebody else to lead."""
    operator.begin()
    refused = operator.run("drain", "1")
    assert (refused.code, "no other voter is up" in refused.err) == (ExitCode.UNAVAILABLE, True)
    operator.does("set", "users", "ann", "2")


def test_one_member_that_is_left_begins_a_new_cluster(operator: Operator) -> None:
    servers = operator.servers
    operator.begin(2, 3)
    program = operator.watches("users", 1, 2, 3)
    assert program.stdout is not None
    assert b'"ann": "1"' in program.stdout.readline()
    for number in (1, 2, 3):
        servers.kill(number)
    for number in (1, 2):
        del servers.processes[number]
    command = "recover", str(servers.directory / "3"), "--address", operator.address(3)
    assert operator.run(*command, "--yes").code == ExitCode.USAGE, "it must be said in full"
    asked = operator.run(*command, "--force-new-cluster", "--no-successor")
    assert (asked.code, "only the other members stored are lost" in asked.err) == (
        ExitCode.USAGE,
        True,
    )
    done = operator.does(*command, "--force-new-cluster", "--no-successor", "--yes")
    assert Path(done.rows[0][1]).is_dir(), "what was there is kept"
    servers.start(3)
    assert operator.does("get", "users", "ann").out == "1\n"
    assert operator.parts() == {3: "voter"}
    operator.does("set", "users", "ann", "2")
    while b'"2"' not in program.stdout.readline():
        """It goes on in the new cluster: a change, or all that is there."""
    for number in (1, 2):
        servers.start(number)
    for number in (1, 2):  # they would be a majority of the old cluster
        assert servers.processes.pop(number).wait(20) == ExitCode.CANNOT_START
        shutil.rmtree(servers.directory / str(number))
    assert "lost its majority and was replaced" in (servers.directory / "node-1.log").read_text()
    operator.grow(1)
    assert sorted(operator.parts().values()) == ["voter", "voter"]


@pytest.mark.rotating
def test_a_cluster_that_lives_is_not_recovered(operator: Operator) -> None:
    """Reproduces healthy servers that stopped, as one that was down was made a new cluster."""
    servers = operator.servers
    operator.begin(2, 3)
    servers.kill(3)
    del servers.processes[3]
    directory = servers.directory / "3"
    command = "recover", str(directory), "--force-new-cluster", "--no-successor", "--yes"
    refused = operator.run(*command, "--address", operator.address(3))
    assert (refused.code, "the cluster is still running" in refused.err) == (ExitCode.USAGE, True)
    servers.kill(1)
    servers.processes[2].send_signal(signal.SIGSTOP)  # with this one it would be a majority
    refused = operator.run(*command, "--address", operator.address(3))
    assert (refused.code, "member 2: something listens" in refused.err) == (ExitCode.USAGE, True)
    more = "--address", operator.address(3), "--to", f"{directory}-new", "--lost", "2"
    made = operator.does(*command, *more)
    servers.kill(2)
    assert made.rows == [[f"{directory}-new", str(directory)]]


@pytest.mark.rotating
def test_members_without_a_leader_count_if_they_are_a_majority_with_this_one(
    operator: Operator,
) -> None:
    servers = operator.servers
    operator.begin(2, 3, 4)
    for number in (1, 2, 3, 4):
        servers.kill(number)
    directory = servers.directory / "4"
    command = "recover", str(directory), "--force-new-cluster", "--no-successor", "--yes"
    command_to = *command, "--address", operator.address(4), "--to"
    for number in 1, 2:  # with this one, two of four; then three
        servers.start(number)
        while operator.run("--url", f"folkmoot://{servers.client[number]}", "status").out == "":
            """It does not answer yet."""
        done = operator.run(*command_to, f"{directory}-{number}")
        assert done.code == (ExitCode.OK if number == 1 else ExitCode.USAGE), done.err
        assert (f"member 2: {servers.client[2]} answers" in done.err) == (number == 2)


def test_up_add_says_why_its_server_does_not_start(operator: Operator) -> None:
    """Reproduces a command that waited for ever for a server that had been refused."""
    operator.servers.start(1, "--machine", "tests.releases.old_data:Tally")
    operator.does("set", "users", "ann", "1", "--type=text")
    url = f"folkmoot://{operator.servers.client[1]}"
    command = [sys.executable, "-m", "folkmoot.cli", "--url", url, "up", "--add"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=30)
    assert done.returncode == ExitCode.CANNOT_START
    assert "is in force, and is not known here" in done.stderr


def test_a_backup_waits_for_a_cluster_that_is_starting(operator: Operator, tmp_path: Path) -> None:
    url, file = f"folkmoot://{operator.servers.client[1]}", tmp_path / "backup.fm"
    command = [sys.executable, "-m", "folkmoot.cli", "--url", url, "--timeout", "30"]
    command += ["snapshot", "save", str(file)]
    operator.servers.start(1)  # creates the cluster
    operator.servers.kill(1)
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdout=pipe, stderr=pipe, text=True) as process:
        assert process.stderr is not None
        assert "waiting for the cluster" in process.stderr.readline()
        operator.servers.start(1)
        said, errors = process.communicate(timeout=40)
    assert process.returncode == 0, errors
    assert int(said.split()[-1]) == file.stat().st_size


@pytest.mark.rotating
def test_up_add_is_one_more_member_until_it_is_interrupted(
    operator: Operator, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    operator.begin()
    url = f"folkmoot://{operator.servers.client[1]}"
    command = [sys.executable, "-m", "folkmoot.cli", "--url", url, "up", "--add"]
    monkeypatch.setenv("FOLKMOOT_CLIENT_CLUSTER", "orders")  # an application's, which `up` ignores
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            assert "is a member" in process.stdout.readline()
            assert len(operator.parts()) == 2
            process.send_signal(signal.SIGINT)
            process.wait(20)
        finally:
            process.kill()
    assert operator.parts() == {1: "voter"}
    assert not [*tmp_path.glob("folkmoot-*")]


def test_up_add_keeps_the_data_of_a_voter_that_cannot_leave(
    operator: Operator, tmp_path: Path
) -> None:
    """Reproduces a cluster that never had a majority again."""
    operator.begin()
    url = f"folkmoot://{operator.servers.client[1]}"
    command = [sys.executable, "-m", "folkmoot.cli", "--url", url, "up", "--add"]
    more: dict[str, Any] = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    with subprocess.Popen(command, env={**os.environ, "TMPDIR": str(tmp_path)}, **more) as process:
        try:
            assert process.stdout is not None
            assert "is a member" in process.stdout.readline()
            operator.servers.kill(1)
            process.send_signal(signal.SIGINT)
            _, said = process.communicate(timeout=20)
        finally:
            process.kill()
    (kept,) = tmp_path.glob("folkmoot-*/data/MANIFEST")
    assert f"folkmoot server --config {kept.parents[1]}" in said


def test_a_command_is_killed_sooner_where_servers_shorten_its_session(
    operator: Operator, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def run_guarded(*_: object, grace_s: float, **__: object) -> int:
        return round(grace_s)

    monkeypatch.setattr("folkmoot.cli.jobs.child.run_guarded", run_guarded)
    operator.servers.start(1, "--set", "limits.session_timeout_max_s=30")
    done = operator.run("lock", "l", "--session-timeout", "100", "--grace", "10", "--", "true")
    assert (done.code, "so the grace is 3 s" in done.err) == (3, True)
