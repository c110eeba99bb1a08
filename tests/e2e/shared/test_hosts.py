"""`shared://` on unusual interpreters and hosts."""

import os
import subprocess
import sys

import pytest

import folkmoot.sync
from tests import ROOT

OLD_LIBC = """
import fcntl, os, posix, sys

def posix_spawn(*arguments, setsid=False, **options):
    if setsid:
        raise NotImplementedError("posix_spawn: setsid unavailable on this platform")
    return real(*arguments, **options)

real, posix.posix_spawn = posix.posix_spawn, posix_spawn
del fcntl.F_OFD_GETLK, fcntl.F_OFD_SETLK, os.eventfd
import folkmoot.sync

with folkmoot.sync.open() as cluster:
    print(cluster.counter("runs").add(1), flush=True)
    sys.stdin.read()
"""
DELETED_DIRECTORY = """
import os
import folkmoot.sync

os.rmdir(os.getcwd())
with folkmoot.sync.open() as cluster:
    print(cluster.counter("runs").add(1))
"""
SUBREAPER = """
import ctypes, os, signal, subprocess, time
from pathlib import Path
import folkmoot.sync

assert ctypes.CDLL(None).prctl(36, 1, 0, 0, 0) == 0  # adopt orphans, as PID 1 does
unrelated = subprocess.Popen(["sh", "-c", "exit 7"])
lock = Path(os.environ["FOLKMOOT_URL"].removeprefix("shared://"), "LOCK")
servers = []
with folkmoot.sync.open() as cluster:
    for ends in "killed", "idle":
        cluster.counter("runs").add(1)
        servers.append(int(lock.read_text().split()[1]))
        if ends == "killed":
            os.kill(servers[0], signal.SIGKILL)
deadline = time.monotonic() + 10
while (left := [pid for pid in servers if os.path.exists(f"/proc/{pid}")]):
    assert time.monotonic() < deadline, f"zombies: {left}"
    time.sleep(0.01)
print(len(set(servers)), unrelated.wait())
"""


@pytest.mark.slow
def test_an_interpreter_built_for_an_old_libc(shared):
    child = shared.start("-c", OLD_LIBC)
    assert child.stdout.readline() == "1\n"
    assert os.getsid(shared.server_pid) not in (child.pid, os.getsid(0))
    child.communicate(timeout=40)
    assert child.returncode == 0


@pytest.mark.slow
def test_a_deleted_working_directory(shared, tmp_path):
    (release := tmp_path / "release").mkdir()
    variables = {"FOLKMOOT_URL": shared.url, "PYTHONPATH": f"{ROOT}:lib"}
    command = sys.executable, "-c", DELETED_DIRECTORY
    assert subprocess.check_output(command, cwd=release, env=os.environ | variables) == b"1\n"


def test_a_relative_keyring_in_a_deleted_working_directory(shared, tmp_path, monkeypatch):
    (release := tmp_path / "release").mkdir()
    monkeypatch.chdir(release)
    monkeypatch.setenv("FOLKMOOT_STORAGE_KEYRING", "keys")
    release.rmdir()
    with pytest.raises(folkmoot.ConfigError, match=r"KEYRING=keys .* use an absolute path"):
        shared.open().start()


@pytest.mark.slow
def test_adopted_servers_are_reaped_and_other_children_are_not(shared):
    assert shared.start("-c", SUBREAPER).communicate(timeout=50)[0] == "2 7\n"
