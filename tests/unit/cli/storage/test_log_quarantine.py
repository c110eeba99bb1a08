"""`folkmoot log quarantine`: members that all stop at one entry start again, less one resource."""

from __future__ import annotations

import os
import shlex
from pathlib import Path

import pytest

from folkmoot.cli import app
from folkmoot.cli.common.exits import ExitCode
from folkmoot.cli.storage.log_quarantine import command_line
from folkmoot.core.protocol.fault_record import Fault
from folkmoot.core.state.machine import Registry
from folkmoot.core.state.machine_faults import MachineFault, Outvoted
from folkmoot.primitives import BUILTIN_MACHINES
from folkmoot.server.storage.disk.files import DirectoryFiles
from folkmoot.server.storage.metadata.known_faults import NAME, write_known_faults
from tests.support.cli.directories import contents, small_cluster, write_directory
from tests.support.cli.failing_shelf import LackingShelf
from tests.support.cli.runner import cli
from tests.support.core.members import REGISTRY, Members
from tests.support.core.shelf import Tally

LACKING = Registry.of([*BUILTIN_MACHINES, LackingShelf, Tally])
SHELF = ["shelf", "shelf", 1, {}]


class Stopped:
    """Three members whose logs hold an entry at which their machines fail from now on."""

    def __init__(self, path: Path) -> None:
        world = small_cluster(count=3)
        world.do([SHELF, "put", ["a", 1]], [SHELF, "put", ["poison", 1]], [SHELF, "put", ["b", 1]])
        self.index = world.leader.replica.multiplexer.index - 1
        world.settle()
        row = world.leader.replica.multiplexer.query(0, [0, "find", ["shelf"]])
        self.resource_id: int = row[1]
        self.follower = next(n for n in (1, 2, 3) if n != world.leader_id)
        """Its log still begins with the first entry; the leader's is compacted."""
        self.directories = {n: write_directory(path / f"node-{n}", world, n) for n in (1, 2, 3)}

    def quarantine(self, node_id: int) -> int:
        """Run the line that `folkmoot log check` prints, for one member."""
        line = command_line(str(self.directories[node_id]), self.index, self.resource_id, "'put'")
        return app.run(shlex.split(line)[1:])

    def start(self, *, sound: int = 0) -> Members:
        """Start servers on these disks. On the member `sound` the machine does not fail."""
        disks = {
            n: {
                Path(name).as_posix(): data
                for name, (data, _) in contents(path).items()
                if name != "LOCK"
            }
            for n, path in self.directories.items()
        }
        world = Members(3, disks=disks, registry=LACKING)
        if sound:
            world.registries[sound] = REGISTRY
        world.start()
        return world


@pytest.fixture
def stopped(tmp_path: Path) -> Stopped:
    return Stopped(tmp_path)


@pytest.mark.heavy
def test_members_that_stop_at_an_entry_go_on_without_the_resource(
    stopped: Stopped, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(MachineFault, match=f"entry {stopped.index}: 'put' of shelf 'shelf'"):
        stopped.start().settle()
    for node_id in (1, 2, 3, 1):
        assert stopped.quarantine(node_id) == 0
    captured = capsys.readouterr()
    assert [line.split(": ")[1] for line in captured.out.splitlines()] == [
        *("marked", "marked", "marked", "was marked already"),
    ]
    assert "do the same for every other member" in captured.err
    world = stopped.start()
    world.settle()
    state = world.leader.replica.multiplexer
    (broken,) = state.directory.broken.values()
    assert (broken.name, broken.id) == ("shelf", stopped.resource_id)
    assert str(broken.fault).startswith(f"at entry {stopped.index} 'put' stopped the servers")
    assert state.query(0, [["tally", "tally", 1, {}], "get", ["b"]]) == 2
    world.run(1)  # they tell one another what failed
    world.open()
    world.do([["tally", "tally", 1, {}], "put", ["c", 3]])
    world.settle()


def test_a_member_that_was_forgotten_stops_again_and_the_others_serve(stopped: Stopped) -> None:
    for node_id in (1, 2):
        assert stopped.quarantine(node_id) == 0
    world = stopped.start()
    world[3].kill()
    world.settle()
    world[3].start()
    with pytest.raises(MachineFault):
        world.settle()
    assert world.leader_id in (1, 2)


def test_a_member_that_was_forgotten_and_has_more_memory_follows_at_its_next_start(
    stopped: Stopped,
) -> None:
    """It applies the entry, hears what the others found, and stops before anybody is told."""
    for node_id in (1, 2):
        assert stopped.quarantine(node_id) == 0
    world = stopped.start(sound=3)
    with pytest.raises(MachineFault, match="this server, 3, finds that nothing failed at entry"):
        world.run(5)
    world[3].kill()
    world.run(1)
    world[3].start()
    world.settle()
    assert [one.name for one in world[3].replica.multiplexer.directory.broken.values()] == ["shelf"]


def test_a_mark_on_one_member_alone_is_told_to_the_others_from_its_snapshot_too() -> None:
    """Nothing came up while entries were applied, so that member's state differed for good."""
    world = small_cluster(count=3)
    member = next(world[n] for n in (1, 2, 3) if n != world.leader_id)
    index = member.replica.multiplexer.index
    world.until(lambda: member.replica.compacting.request(index))
    (row,) = member.replica.multiplexer.query(0, [0, "list", ["shelf", "", 1]])
    member.kill()
    fault = Fault.of(row[1], row[1], "'put'", "").marked()
    write_known_faults(member.files, [fault])
    member.start()
    assert member.replica.multiplexer.index >= index, "it is restored from there"
    world.put("next", 1)
    with pytest.raises(Outvoted, match="so the mark is removed") as error:
        world.run(5)
    member.desk.store.remove_known_fault(error.value.fault)
    member.kill()
    member.start()
    world.run(5)
    states = {world[n].replica.multiplexer.digest() for n in (1, 2, 3)}
    assert len(states) == 1
    assert not member.replica.multiplexer.directory.broken


def test_only_what_the_log_says_is_marked(stopped: Stopped) -> None:
    directory = stopped.directories[stopped.follower]
    before = contents(directory)
    index, resource_id = stopped.index, stopped.resource_id
    for at, call, said in (
        (index, "take", f"entry {index} is 'put' of "),
        (index, "create", f"entry {index} is 'put' of "),
        (1, "put", "entry 1 is not a command (initialize)"),
    ):
        line = ["log", "quarantine", str(directory), str(at), str(resource_id), call]
        assert said in cli(line, ExitCode.USAGE).err
    now = {name: found for name, found in contents(directory).items() if name != "LOCK"}
    assert now == before


def test_a_member_that_runs_is_not_marked(
    stopped: Stopped, capsys: pytest.CaptureFixture[str]
) -> None:
    holder = DirectoryFiles(stopped.directories[1])
    holder.lock()
    assert stopped.quarantine(1) == ExitCode.CANNOT_START
    holder.close()
    assert "is held by pid" in capsys.readouterr().err
    assert not (stopped.directories[1] / NAME).exists()


def test_the_printed_quarantine_command_is_quoted_for_the_shell() -> None:
    assert command_line("d", 7, 3, "'add'") == "folkmoot log quarantine d 7 3 add"
    line = command_line("d", 7, 3, "on_deadline('a')")
    assert line == """folkmoot log quarantine d 7 3 'on_deadline('"'"'a'"'"')'"""


def test_the_marks_belong_to_the_user_of_the_server(stopped: Stopped) -> None:
    directory, owner = stopped.directories[1], os.geteuid() or 4242
    os.chown(directory, owner, -1)
    assert stopped.quarantine(1) == 0
    assert (directory / NAME).stat().st_uid == owner
