"""`folkmoot log check`: the process that replays may end in any way, and the entry is found."""

from __future__ import annotations

import json
import os
import runpy
import subprocess
from pathlib import Path

import pytest

import folkmoot.sync
from folkmoot.cli.common.exits import ExitCode
from folkmoot.core.config import JoinConfig, Member, NodeConfig, StorageConfig
from folkmoot.server.offline.trial_process import TrialRequest
from tests import ROOT
from tests.support.cli.directories import contents, small_cluster, write_directory
from tests.support.processes import run_python

SHELF = ["shelf", "shelf", 1, {}]


def check(
    directory: Path, shelf: str, *more: str, **environment: str
) -> subprocess.CompletedProcess[str]:
    machines = ("--machine", shelf, "--machine", "tests.support.core.shelf:Tally")
    words = ["log", "check", directory, *machines, *more]
    return run_python("-m", "folkmoot.cli", *words, cwd=ROOT, env={**os.environ, **environment})


@pytest.mark.parametrize(
    ("shelf", "fault"),
    [
        ("tests.support.cli.failing_shelf:LackingShelf", "MemoryError: no room for it"),
        (
            "tests.support.cli.failing_shelf:KilledShelf",
            "the process that replayed it was ended by SIGKILL",
        ),
    ],
)
@pytest.mark.rotating
def test_the_entry_that_stops_a_server_is_found_in_the_middle_of_its_batch(
    shelf: str, fault: str, tmp_path: Path
) -> None:
    world = small_cluster()
    world.do(
        [SHELF, "put", ["a", 1]], [SHELF, "put", ["poison", b"\x1b" * 400]], [SHELF, "clear", []]
    )
    index = world.leader.replica.multiplexer.index - 1
    directory = write_directory(tmp_path / "node-1", world)
    before = contents(directory)
    found = check(directory, shelf, "--json")
    assert found.returncode == ExitCode.INTERNAL, found.stderr
    told = json.loads(found.stdout)
    assert (told["index"], told["operation"], told["resource"]) == (
        index,
        "put",
        f"shelf 'shelf' (resource {told['resource_id']})",
    )
    assert told["session"] == world.session
    resource_id = told["resource_id"]
    assert told["next"].endswith(f"folkmoot log quarantine {directory} {index} {resource_id} put")
    assert fault in told["fault"]
    assert told["arguments"].startswith('["poison", {"base64": "Gxsb')
    assert len(told["arguments"]) < 400
    assert {name: one for name, one in contents(directory).items() if name != "LOCK"} == before
    found = check(directory, shelf)
    assert f"index\t{index}" in found.stdout.splitlines()
    assert "stop all servers, run the `next` command on each member" in found.stderr


@pytest.mark.rotating
def test_a_lack_of_memory_that_no_entry_is_to_blame_for_is_told(tmp_path: Path) -> None:
    world = small_cluster()
    world.do([SHELF, "put", ["poison", 1]])
    directory = write_directory(tmp_path / "node-1", world)
    once = check(
        directory, "tests.support.cli.failing_shelf:OnceKilledShelf", ONCE=str(tmp_path / "once")
    )
    assert once.returncode == 0, once.stderr
    assert "the first attempt was ended by SIGKILL, but the second was not" in once.stderr
    heavy = check(directory, "tests.support.cli.failing_shelf:HeavyShelf")
    assert heavy.returncode == ExitCode.INTERNAL
    assert "the process that replayed it was ended by SIGKILL" in heavy.stdout
    assert "failed before it reached the log" in heavy.stderr


def test_a_log_without_a_fault_is_said_to_be_sound(tmp_path: Path) -> None:
    directory = write_directory(tmp_path / "node-1", small_cluster())
    found = check(directory, "tests.support.core.shelf:Shelf")
    assert (found.returncode, found.stderr) == (0, "")
    assert "all of its log can be applied" in found.stdout


def test_log_check_reports_an_invalid_directory_once(tmp_path: Path) -> None:
    found = check(tmp_path, "tests.support.core.shelf:Shelf")
    assert found.returncode == ExitCode.USAGE
    assert found.stderr.count("is not a Folkmoot data directory") == 1
    assert found.stdout == ""


def test_a_resource_that_breaks_with_these_machines_is_named(tmp_path: Path) -> None:
    world = small_cluster()
    world.do([SHELF, "put", ["poison", 1]])
    directory = write_directory(tmp_path / "node-1", world)
    found = check(directory, "tests.support.cli.failing_shelf:BreakingShelf")
    assert found.returncode == 70
    assert "shelf 'shelf' (resource" in found.stdout


NOISY = """
import os, time
from folkmoot import Machine, command
print("imported")

class Noisy(Machine):
    type_name = "test.noisy"

    @command
    def add(self, context):
        context.accept()
        print("printed")
        os.write(1, b"written")
        exec(os.environ.get("IN_COMMAND", ""))

    def snapshot(self):
        return 0

    def restore(self, data):
        pass
"""


@pytest.fixture
def noisy(tmp_path):
    """Return a function that runs a command on the data of a machine that prints."""
    (tmp_path / "noisy.py").write_text(NOISY)
    machine = runpy.run_path(str(tmp_path / "noisy.py"))["Noisy"]
    with folkmoot.sync.open(str(tmp_path / "data"), machines=[machine]) as cluster:
        cluster.resource(machine, "noisy").command("add")

    def run(line, in_command=""):
        words = ["-m", "folkmoot", *line.split(), "--machine", "noisy:Noisy"]
        environment = {**os.environ, "IN_COMMAND": in_command}
        return run_python(*words, cwd=tmp_path, env=environment)

    return run


@pytest.mark.rotating
def test_output_of_a_machine_stays_out_of_the_results(noisy):
    for line in (
        "log check data",
        "log replay data",
        "snapshot save backup --data data",
        "snapshot restore backup --no-successor --embedded --data-dir restored",
        "recover data --force-new-cluster --no-successor --yes --address 127.0.0.1:1,127.0.0.1:2",
    ):
        done = noisy(f"--json {line}")
        assert done.returncode == 0, done.stderr
        assert json.loads(done.stdout)
        assert "imported" in done.stderr


def test_a_slow_machine_passes_with_one_warning(noisy):
    done = noisy(
        "log check data",
        "import folkmoot.server.hangs.watch as w; w.WARN_S = 0; time.sleep(1.5)",
    )
    assert (done.returncode, done.stderr.count("Noisy.add has not returned")) == (0, 1)


def test_a_machine_that_exits_with_status_zero_does_not_pass(noisy):
    done = noisy("--json log check data", "os._exit(0)")
    assert (done.returncode, json.loads(done.stdout)["operation"]) == (70, "add")


def test_a_trial_receives_every_kind_of_setting(tmp_path):
    config = NodeConfig(
        node_id=1,
        data_dir="data",
        members=(Member(node_id=1, peer_address="a:1", client_address="a:2"),),
        storage=StorageConfig(keyring="keys"),
        join=JoinConfig(addresses="b:1"),
    )
    request = TrialRequest(config, ["module:Class"], tmp_path, 7)
    assert TrialRequest.decode(request.encode()) == request
