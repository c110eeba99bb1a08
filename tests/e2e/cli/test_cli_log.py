"""`folkmoot log check`: the process that replays may end in any way, and the entry is found."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from folkmoot.cli.common.exits import ExitCode
from tests import ROOT
from tests.support.cli.directories import contents, small_cluster, write_directory

SHELF = ["shelf", "shelf", 1, {}]


def check(
    directory: Path, shelf: str, *more: str, **environment: str
) -> subprocess.CompletedProcess[str]:
    machines = ("--machine", shelf, "--machine", "tests.support.core.shelf:Tally")
    return subprocess.run(
        [sys.executable, "-m", "folkmoot.cli", "log", "check", str(directory), *machines, *more],
        capture_output=True,
        text=True,
        timeout=50,
        cwd=ROOT,
        env={**os.environ, **environment},
    )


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


def test_what_is_wrong_with_the_question_is_told_once(tmp_path: Path) -> None:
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
