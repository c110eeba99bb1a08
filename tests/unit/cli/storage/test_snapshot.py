"""`folkmoot snapshot` without servers: from a directory, looked at, restored, and refused."""

from __future__ import annotations

import json
import os
import stat
from pathlib import Path

import anyio
import pytest

import folkmoot
from folkmoot.cli import app
from folkmoot.cli.common.exits import ExitCode
from folkmoot.core.errors import StorageError, StorageFull
from folkmoot.core.protocol.batch import Group, Kind, encode_batch
from folkmoot.core.protocol.client_frames import encode_commands
from folkmoot.core.raft import Write
from folkmoot.server.offline.backup import NoRoomToSave, SaveTarget, _on_its_disk
from folkmoot.server.storage.backups.backup_file import BackupWriter
from folkmoot.server.storage.disk.files import DirectoryFiles
from folkmoot.server.storage.log_store import LogStore
from tests.support.cli.directories import contents, small_cluster, write_directory
from tests.support.cli.runner import cli
from tests.support.core.members import STORAGE, Members

MEMBER = "1=127.0.0.1:7999,127.0.0.1:7998"
MACHINES = (
    "--machine",
    "tests.support.core.shelf:Shelf",
    "--machine",
    "tests.support.core.shelf:Tally",
)


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    return write_directory(tmp_path / "node-1", small_cluster())


@pytest.fixture
def saved(directory: Path, capsys: pytest.CaptureFixture[str]) -> Path:
    path = directory.parent / "backup"
    assert save(path, directory) == 0
    capsys.readouterr()
    return path


def save(path: Path, directory: Path, *more: str) -> int:
    return app.run(["snapshot", "save", str(path), "--data", str(directory), *MACHINES, *more])


def restore(saved: Path, directory: Path, *more: str) -> int:
    where = ["--data-dir", str(directory), "--member", MEMBER, "--cluster", "new"]
    return app.run(["snapshot", "restore", "--no-successor", str(saved), *where, *more])


def test_a_stopped_members_snapshot_and_log_are_saved_and_nothing_there_changes(
    directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = directory.parent / "backup"
    before = {name: found for name, found in contents(directory).items() if name != "LOCK"}
    assert save(path, directory) == 0
    captured = capsys.readouterr()
    file, index, _ = captured.out.rstrip().split("\t")
    assert file == str(path)
    assert "the last 3 entries are from this member's log" in captured.err
    assert os.name == "nt" or stat.S_IMODE(path.stat().st_mode) == 0o600
    after = {name: found for name, found in contents(directory).items() if name != "LOCK"}
    assert after == before
    assert sorted(one.name for one in path.parent.iterdir()) == ["backup", "node-1"]
    assert app.run(["log", "inspect", str(directory), "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["log_last_index"] == int(index)


def test_restore_takes_every_option_of_the_server(saved: Path) -> None:
    server = app.program.get_command(None, "server")
    command = app.program.get_command(None, "snapshot").commands["restore"]
    options = {one.name for one in server.params if not one.hidden}
    assert options - {one.name for one in command.params} == {
        "only_check",
        "create",
    }  # not a setting
    more = ["--insecure", "--log-level", "debug"]
    assert restore(saved, saved.parent / "new", *MACHINES, *more) == 0
    assert restore(saved, saved.parent / "secure", *MACHINES, "--tls", "certs") == 0


def test_restore_without_members_suggests_embedded(
    saved: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    line = [
        "snapshot",
        "restore",
        "--no-successor",
        str(saved),
        "--data-dir",
        str(saved.parent / "new"),
        *MACHINES,
    ]
    assert app.run(line) != 0
    assert "pass --embedded" in capsys.readouterr().err
    assert app.run([*line, "--embedded"]) == 0


def test_a_young_member_without_a_snapshot_is_saved_from_its_log(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    world = Members(1).with_session()
    world.put("a", 1)
    world.do([["tally", "tally", 1, {}], "put_many", [[["a", 1], ["b", 2]]]])
    directory, path = write_directory(tmp_path / "node-1", world), tmp_path / "backup"
    assert save(path, directory, "--json") == 0
    saved = json.loads(capsys.readouterr().out)
    assert (saved["resources"], saved["entries"], saved["sessions"]) == (2, 2, 1)
    assert saved["log_entries"] == saved["index"] == world.leader.replica.multiplexer.index
    assert restore(path, tmp_path / "new", *MACHINES) == 0


def stopping_at(world: Members, group: Group) -> int:
    """Put a group at the end of the log that stops every server, and something behind it."""
    store = world.leader.desk.store
    first, time = store.last_index + 1, 10**9
    commands = Group(Kind.COMMANDS, 1, encode_commands(1, 1, 0, 0, [["shelf", "clear", []]]))
    batch = encode_batch(store.last_term, first, time, [Group(Kind.TICK, 1, b""), group, commands])
    store.write([Write(store.sync() + 1, batches=[batch])])
    return first + 1


def test_an_offline_backup_ends_before_an_entry_that_cannot_be_applied(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    world = small_cluster()
    index = stopping_at(world, Group(99, 2, b""))
    directory, path = write_directory(tmp_path / "node-1", world), tmp_path / "backup"
    assert save(path, directory) == 0
    captured = capsys.readouterr()
    assert captured.out.split("\t")[1] == str(index - 1)
    assert f"left out: the log from entry {index} on, 3 entries, as {index} cannot" in captured.err
    assert "of kind 99, which this program does not know" in captured.err
    assert restore(path, tmp_path / "new", *MACHINES) == 0


def test_all_but_the_resource_that_stops_the_servers_is_saved_and_restored(tmp_path: Path) -> None:
    world = small_cluster()
    world.put("poison", 1)
    index = world.leader.replica.multiplexer.index
    world.do([["tally", "tally", 1, {}], "put", ["late", 3]])
    directory, path = write_directory(tmp_path / "node-1", world), tmp_path / "backup"
    lacking = ("--machine", "tests.support.cli.failing_shelf:LackingShelf", *MACHINES[2:])
    arguments = ["snapshot", "save", str(path), "--data", str(directory), *lacking]
    saved = json.loads(cli([*arguments, "--json"]).out)
    (left_out,) = saved["left_out"]
    assert left_out.startswith("shelf 'shelf' (resource ")
    assert f"which is broken: at entry {index} 'put' stopped the servers" in left_out
    assert (saved["index"], saved["entries"]) == (index + 1, 2), "the tally's alone"
    assert restore(path, tmp_path / "new", *MACHINES[2:]) == 0, "a broken one needs no machine"


@pytest.mark.parametrize("lost", ["shelf", "late"])
def test_all_but_the_resources_whose_machine_is_lost_is_saved(lost: str, tmp_path: Path) -> None:
    """The shelf is in the snapshot, the other resource is created in the log behind it."""
    world = small_cluster()
    world.do([["late", "scratch", 1, {}], "add", [1]])
    row = world.leader.replica.multiplexer.query(0, [0, "find", [lost]])
    directory, path = write_directory(tmp_path / "node-1", world), tmp_path / "backup"
    shelf, scratch = MACHINES[:2], ("--machine", "tests.support.core.scratch:Scratch")
    served = [*(scratch if lost == "shelf" else shelf), *MACHINES[2:]]
    arguments = ["snapshot", "save", str(path), "--data", str(directory), *served]
    done = cli([*arguments, "--without-type", "other"], ExitCode.USAGE)
    assert f"a machine is missing here for {row[2]} {lost!r} (unknown" in done.err
    done = cli([*arguments, "--without-type", row[2], "--json"])
    (left_out,) = json.loads(done.out.splitlines()[-1])["left_out"]
    assert f"{lost!r} (resource {row[1]}), which is broken" in left_out
    assert restore(path, tmp_path / "new", *served) == 0


def test_save_before_omits_the_log_from_the_given_entry_on(
    directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = directory.parent / "backup"
    assert save(path, directory, "--before", "7") == ExitCode.USAGE
    assert "entry 7 is not in the log after the snapshot" in capsys.readouterr().err
    assert app.run(["log", "inspect", str(directory), "--json"]) == 0
    last = json.loads(capsys.readouterr().out)["log_last_index"]
    assert save(path, directory, "--before", str(last), "--json") == 0
    saved = json.loads(capsys.readouterr().out)
    assert (saved["index"], saved["log_entries"]) == (last - 1, 2)
    assert saved["left_out"] == [f"the log from entry {last} on, 1 entries"]
    assert app.run(["snapshot", "save", "x", "--before", "7"]) == ExitCode.USAGE


def test_snapshot_inspect_lists_the_backups_resources_and_metadata(saved: Path) -> None:
    found = json.loads(cli(["snapshot", "inspect", saved, "--json"]).out)
    by_name = {one["name"]: one for one in found["resources"]}
    assert by_name["shelf"]["entries"] == 10
    assert (by_name["tally"]["type"], by_name["tally"]["entries"]) == ("tally", 1)
    assert all(one["size_bytes"] > 0 for one in by_name.values())
    assert (found["sessions"], found["epoch"]) == (1, 0)
    assert found["cluster_id"] == b"cluster-of-tests".hex()
    assert found["size_bytes"] == saved.stat().st_size
    lines = cli(["snapshot", "inspect", saved]).out.splitlines()
    assert f"index\t{found['index']}" in lines
    assert [line.split("\t")[:3] for line in lines if line.startswith("resource\t")] == [
        ["resource", one["name"], one["type"]] for one in found["resources"]
    ]


def test_a_directory_is_made_of_it_for_its_configuration_only(
    saved: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    directory = saved.parent / "new"
    assert restore(saved, directory, *MACHINES, "--json") == 0
    made = json.loads(capsys.readouterr().out)
    assert (made["epoch"], made["resources"], made["sessions_ended"]) == (1, 2, 1)
    assert made["index"] > 1_000_000_000
    assert sorted(one.name for one in directory.iterdir()) == [
        ".gitignore",
        *("LOCK", "MANIFEST", "hard_state", "log", "prefix"),
    ]
    assert os.name == "nt" or stat.S_IMODE(directory.stat().st_mode) == 0o700
    store = LogStore.open(DirectoryFiles(directory), STORAGE, None)
    assert not store.identity.has_cluster, "its members agree on that when they start"
    store.close()
    assert app.run(["log", "verify", str(directory)]) == 0
    assert not directory.with_name("new.restoring").exists()


def test_the_restore_id_is_repeatable_and_depends_on_the_bump(saved: Path) -> None:
    """Only members that were restored alike form a cluster."""
    ids = []
    for number, bump in enumerate((1000, 1000, 2000)):
        directory = saved.parent / f"new-{number}"
        assert restore(saved, directory, *MACHINES, "--json", "--bump", str(bump)) == 0
        store = LogStore.open(DirectoryFiles(directory), STORAGE, None)
        ids.append(store.identity.restore_id)
        store.close()
    assert ids[0] == ids[1] != ids[2]


def test_a_file_that_is_there_is_replaced_only_by_force(
    saved: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    before = saved.read_bytes()
    data = saved.parent / "node-1"
    assert save(saved, data) == ExitCode.USAGE
    assert "pass --force to overwrite it" in capsys.readouterr().err
    assert saved.read_bytes() == before
    assert save(saved, data, "--force") == 0


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        (["save", "{0}/none/file", "--data", "{0}/node-1"], "is not a directory"),
        (["save", "{0}", "--data", "{0}/node-1"], "is a directory; specify a file"),
        (
            ["save", "{0}/x", "--data", "{0}/none"],
            "is not a Folkmoot data directory: it has no MANIFEST",
        ),
        (["inspect", "{0}/none"], "is not a file"),
        (["inspect", "{0}/node-1"], "is not a file"),
        (["restore", "{0}/backup"], "no members"),
        (["restore", "{0}/backup", "--member", MEMBER], "no data_dir"),
        (
            ["restore", "{0}/none", "--after=1", "--member", MEMBER, "--data-dir", "{0}/new"],
            "is not a file",
        ),
    ],
)
def test_invalid_snapshot_arguments_are_reported_and_write_nothing(
    arguments: list[str], said: str, saved: Path
) -> None:
    filled = [one.format(saved.parent) for one in arguments]
    captured = cli(["snapshot", *filled], ExitCode.USAGE)
    assert said in captured.err
    assert sorted(one.name for one in saved.parent.iterdir()) == ["backup", "node-1"]


def test_a_directory_that_holds_something_is_left_alone(
    saved: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    member = saved.parent / "node-1"
    before = contents(member)
    assert restore(saved, member, *MACHINES) == ExitCode.USAGE
    assert "holds a member's data already" in capsys.readouterr().err
    assert contents(member) == before
    other = saved.parent / "other"
    other.mkdir()
    (other / "letter").write_text("mine")
    assert restore(saved, other, *MACHINES) == ExitCode.USAGE
    assert "is not empty (it contains letter" in capsys.readouterr().err
    (other / "letter").unlink()
    assert restore(saved, other, *MACHINES) == 0, "an empty one is good"


def test_a_type_that_nobody_serves_is_told_before_anything_is_written(
    saved: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert restore(saved, saved.parent / "new", *MACHINES[:2]) == ExitCode.USAGE
    error = capsys.readouterr().err
    assert "'tally'" in error
    assert "--machine" in error
    assert sorted(one.name for one in saved.parent.iterdir()) == ["backup", "node-1"]


@pytest.mark.heavy
@pytest.mark.parametrize("command", ["inspect", "restore"])
@pytest.mark.parametrize("at", [3, 30, 900, -40, -1])
def test_damage_is_told_with_its_offset_and_nothing_is_made(
    command: str, at: int, saved: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    data = bytearray(saved.read_bytes())
    data[at] ^= 1
    saved.write_bytes(data)
    if command == "inspect":
        code = app.run(["snapshot", "inspect", str(saved)])
    else:
        code = restore(saved, saved.parent / "new", *MACHINES)
    assert code == ExitCode.STORAGE
    captured = capsys.readouterr()
    assert f"{saved} at offset " in captured.err
    assert captured.out == ""
    assert not (saved.parent / "new").exists()


def test_a_disk_without_room_for_the_file_leaves_nothing(
    directory: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(DirectoryFiles, "free_bytes", lambda _: 1000)
    path = directory.parent / "backup"
    assert save(path, directory) == ExitCode.STORAGE
    error = capsys.readouterr().err
    assert "but only 1000 are free" in error
    assert "choose another location" in error
    assert [one.name for one in path.parent.iterdir()] == ["node-1"]


def test_a_disk_that_fills_up_while_it_is_written_leaves_nothing(
    directory: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def full(*_: object) -> None:
        raise StorageFull("no space left on device")

    path = directory.parent / "backup"
    monkeypatch.setattr(BackupWriter, "append", full)
    assert save(path, directory) == ExitCode.STORAGE
    assert f"{path} cannot be written: no space left" in capsys.readouterr().err
    assert [one.name for one in path.parent.iterdir()] == ["node-1"]


def test_a_restore_that_fails_leaves_nothing_and_what_a_crash_left_is_cleared(
    saved: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    directory = saved.parent / "new"

    def full(*_: object) -> None:
        raise StorageFull("no space left on device")

    with monkeypatch.context() as patch:
        patch.setattr("folkmoot.server.offline.restore.write_directory", full)
        assert restore(saved, directory, *MACHINES) == ExitCode.STORAGE
    assert f"{directory} cannot be created" in capsys.readouterr().err
    assert sorted(one.name for one in saved.parent.iterdir()) == ["backup", "node-1"]
    left = saved.parent / "new.restoring"
    (left / "prefix").mkdir(parents=True)
    (left / "prefix" / "0000000003.items").write_bytes(b"half of it")
    (left / "hard_state").touch()
    assert restore(saved, directory, *MACHINES) == 0
    assert not left.exists()
    assert app.run(["log", "verify", str(directory)]) == 0


def test_restore_keeps_an_unrelated_directory_at_its_temporary_path(
    saved: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    left = saved.parent / "new.restoring"
    left.mkdir()
    (left / "letter").write_text("mine")
    assert restore(saved, saved.parent / "new", *MACHINES) == ExitCode.USAGE
    assert "it holds letter" in capsys.readouterr().err
    assert (left / "letter").read_text() == "mine"


def test_a_member_that_runs_is_not_saved_from_its_directory(
    directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    holder = DirectoryFiles(directory)
    holder.lock()
    path = directory.parent / "backup"
    code = save(path, directory)
    holder.close()
    assert code == ExitCode.CANNOT_START
    assert "is held by pid" in capsys.readouterr().err
    assert not path.exists()


def test_a_member_that_never_ran_has_nothing_to_save(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    from folkmoot.core.protocol.identity import Identity
    from folkmoot.core.types import NodeId

    data = tmp_path / "empty"
    LogStore.open(DirectoryFiles(data), STORAGE, Identity(b"x" * 16, NodeId(1), b"")).close()
    code = app.run(["snapshot", "save", str(tmp_path / "b"), "--data", str(data)])
    assert code == ExitCode.USAGE
    assert "holds nothing yet: its log is empty" in capsys.readouterr().err
    assert [one.name for one in tmp_path.iterdir()] == ["empty"]


@pytest.mark.heavy
def test_the_directory_of_a_program_is_restored_for_it(tmp_path: Path) -> None:
    """Reproduces a backup of `folkmoot.open("./data")` that no program could open any more."""
    before, path, after = tmp_path / "before", tmp_path / "backup", tmp_path / "after"

    async def count(directory: Path) -> int:
        async with folkmoot.open(directory) as cluster:
            return await cluster.counter("starts").add()

    assert anyio.run(count, before) == 1
    assert save(path, before) == 0
    where = ["--embedded", "--data-dir", str(after)]
    cli(["snapshot", "restore", "--no-successor", path, *where])
    cli(["snapshot", "restore", "--no-successor", path, *where, "--member", MEMBER], ExitCode.USAGE)
    assert anyio.run(count, after) == 2


def test_a_resource_whose_machine_cannot_tell_its_state_is_left_out(tmp_path: Path) -> None:
    world = small_cluster()
    world.do([["tally", "tally", 1, {}], "put", ["late", 3]])
    directory, path = write_directory(tmp_path / "node-1", world), tmp_path / "backup"
    machines = (*MACHINES[:2], "--machine", "tests.support.cli.failing_shelf:SpeechlessTally")
    done = cli(["snapshot", "save", path, "--data", directory, *machines])
    assert "tally 'tally' (resource" in done.err
    assert restore(path, tmp_path / "new", *MACHINES[:2]) == 0


def test_damage_in_the_log_before_the_snapshot_stops_no_rescue(tmp_path: Path) -> None:
    world = small_cluster(keeps_log=True)
    directory = write_directory(tmp_path / "node-1", world)
    first = min((directory / "log").iterdir())
    first.write_bytes(first.read_bytes()[:-1])
    assert app.run(["log", "verify", str(directory)]) != 0
    assert save(directory.parent / "backup", directory) == 0


def test_scratch_files_stay_inside_a_data_directory_that_is_a_mount_point(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("os.path.ismount", lambda path: path == directory)
    assert _on_its_disk(directory) == directory


def test_a_directory_is_recovered_where_it_is_and_stays_its_owners(directory: Path) -> None:
    link, owner = directory.with_name("link"), os.geteuid() or 4242
    link.symlink_to(directory)
    os.chown(directory, owner, -1)
    how = [
        "--force-new-cluster",
        "--no-successor",
        "--yes",
        "--address",
        MEMBER.removeprefix("1="),
        *MACHINES,
    ]
    cli(["recover", link, *how])
    assert link.is_symlink()
    assert directory.with_name("node-1.before-1").is_dir()
    assert {one.stat().st_uid for one in (directory, *directory.rglob("*"))} == {owner}


def test_a_restore_into_an_empty_directory_keeps_its_owner(saved: Path, tmp_path: Path) -> None:
    new, owner = tmp_path / "new", os.geteuid() or 4242
    new.mkdir()
    os.chown(new, owner, -1)
    assert restore(saved, new, *MACHINES) == 0
    assert {one.stat().st_uid for one in (new, *new.rglob("*"))} == {owner}


def test_the_working_copy_is_made_where_that_is_asked_for(directory: Path) -> None:
    elsewhere = directory.with_name("elsewhere")
    elsewhere.mkdir()
    os.utime(elsewhere, (0, 0))
    assert save(directory.parent / "backup", directory, "--work-in", str(elsewhere)) == 0
    assert (elsewhere.stat().st_mtime > 0, list(elsewhere.iterdir())) == (True, [])


@pytest.mark.parametrize("is_copy_full", [True, False])
def test_another_place_is_suggested_only_if_the_working_copy_lacks_space(is_copy_full, tmp_path):
    file = SaveTarget(tmp_path / "backup", force=False, encrypt_for=None)
    error = (StorageFull if is_copy_full else NoRoomToSave)("no space")
    with pytest.raises(NoRoomToSave) as caught, file.scratch(tmp_path):
        raise error
    assert ("--work-in" in str(caught.value)) == is_copy_full


def test_another_place_is_suggested_if_the_working_copy_cannot_be_created(directory: Path) -> None:
    file = SaveTarget(directory.parent / "backup", force=False, encrypt_for=None)
    with pytest.raises(StorageError, match="--work-in"), file.scratch(directory / "MANIFEST"):
        pass
