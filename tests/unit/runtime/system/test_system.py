"""Files, locks, proofs and volumes, on whichever system runs the tests."""

import errno
import os
import socket
import subprocess
import sys
import threading
from contextlib import nullcontext

import pytest

import folkmoot
from folkmoot.core.protocol.address import cause_of
from folkmoot.integrations import files as fenced
from folkmoot.runtime.system import disk, file_proof, locks, processes
from folkmoot.shared import directory

macos_only = pytest.mark.skipif(sys.platform != "darwin", reason="needs macOS")


@pytest.fixture
def opened(tmp_path):
    """Three independent descriptors for one file."""
    descriptors = [disk.open_file(tmp_path / "file", os.O_RDWR | os.O_CREAT) for _ in range(3)]
    yield descriptors
    for one in descriptors:
        os.close(one)


def test_locks_exclude_and_leave_the_contents_accessible(opened):
    one, two, three = opened
    assert [locks.try_lock(file, shared=file != three) for file in opened] == [True, True, False]
    locks.unlock(one)
    locks.unlock(two)
    assert not locks.is_locked(one)
    assert locks.try_lock(three)
    assert locks.is_locked(one)
    disk.write_at(one, b"\n\x1a\r\n", 2)
    assert disk.read_at(two, 9, 1) == b"\0\n\x1a\r\n"


@pytest.mark.skipif(sys.platform != "win32", reason="other systems test a lock without taking it")
def test_a_paused_tester_does_not_obstruct_a_visible_lock(opened):
    paused, server, other = opened
    assert locks._windows.lock(paused, 1, shared=True)
    assert not locks.is_locked_visibly(other)
    assert locks.try_lock_visibly(server)
    assert locks.is_locked_visibly(other)
    assert not locks.try_lock_visibly(other)
    locks.unlock_visibly(server)
    assert not locks.is_locked_visibly(other)


def test_a_fenced_file_is_replaced_despite_a_brief_reader(tmp_path):
    fenced.write(path := tmp_path / "report", b"old", 1)
    reader = threading.Timer(0.1, path.open("rb").close)
    reader.start()
    fenced.write(path, b"new\n", 2)
    reader.join()
    with pytest.raises(folkmoot.Fenced):
        fenced.write(path, b"stale", 1)
    assert path.read_bytes() == b"new\n"


@macos_only
@pytest.mark.parametrize(
    ("failure", "expected"),
    [(None, ["full"]), ("ENOTSUP", ["full", "plain"]), ("EIO", ["full"])],
)
def test_a_full_sync_falls_back_only_if_unsupported(tmp_path, monkeypatch, failure, expected):
    def control(descriptor, command):
        assert command == disk.fcntl.F_FULLFSYNC
        calls.append("full")
        if failure:
            raise OSError(getattr(errno, failure), failure)

    monkeypatch.setattr(disk.fcntl, "fcntl", control)
    monkeypatch.setattr(os, "fsync", lambda _: calls.append("plain"))
    for sync, target in (disk.sync_data, 0), (disk.sync_directory, tmp_path):
        calls = []
        with pytest.raises(OSError, match="EIO") if failure == "EIO" else nullcontext():
            sync(target)
        assert calls == expected


@macos_only
def test_a_server_raises_its_limit_of_256_descriptors():
    program = (
        "from folkmoot.runtime.system.descriptors import *; raise_limit(); print(room_for_links())"
    )
    command = ["sh", "-c", 'ulimit -Sn 256 && exec "$0" -c "$1"', sys.executable, program]
    assert int(subprocess.check_output(command)) > 900


def test_a_file_proof_ends_when_released_and_leaves_no_file(tmp_path):
    proof, folder = file_proof.ProcessProof(str(tmp_path), b"a"), tmp_path / file_proof.PROOF_FILE
    (folder / "abandoned").touch()
    for path in folder.iterdir():
        os.utime(path, (1e9, 1e9))
    (folder / "new").touch()
    reader = file_proof.ProofReader(tmp_path)
    assert reader.running([b"a", b"b"]) == {b"a"}
    proof.release()
    assert reader.running([b"a"]) == set()
    assert os.listdir(folder) == ["new"]


@pytest.mark.skipif(sys.platform == "win32", reason="needs user IDs")
def test_another_owners_volume_is_refused_and_the_suggested_path_is_not(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    with pytest.raises(folkmoot.StorageError, match="subdirectory") as refusal:
        directory.validate(str(tmp_path))
    assert f"shared://{tmp_path}/folkmoot" in str(refusal.value)
    directory.validate(f"{tmp_path}/folkmoot")


def test_a_refused_connection_is_named():
    with socket.create_server(("127.0.0.1", 0)) as unused:
        address = unused.getsockname()
    with pytest.raises(ConnectionRefusedError) as failure:
        socket.create_connection(address)
    assert cause_of(failure.value) == "Connection refused"


def test_asking_whether_a_process_runs_does_not_signal_it():
    assert processes.is_running(os.getpid())
    assert not processes.is_running(0x7FFF_FFF0)
