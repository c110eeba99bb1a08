"""What `shared://` rejects, and that it changes nothing when it does."""

import os
import socket
import sys

import pytest

import folkmoot.sync
from folkmoot.runtime.system import unix_sockets, volumes
from folkmoot.shared import launcher
from tests.e2e.shared.machines import Tally


@pytest.mark.parametrize(
    ("url", "message"),
    [
        ("shared://", "no valid path"),
        ("shared://~/data", "not expanded"),
        ("shared:./data", "write 'shared://./data'"),
        ("SHARED://data", "write 'shared://data'"),
    ],
)
def test_invalid_urls(url, message):
    with pytest.raises(folkmoot.UsageError, match=message):
        folkmoot.open(url)


def test_a_relative_path_is_resolved_by_open(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("FOLKMOOT_URL", "shared://data")
    cluster = folkmoot.open()
    monkeypatch.chdir("/")
    assert f"<Cluster shared://{tmp_path / 'data'}," in repr(cluster.again())
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    "problem", ["network or FUSE file system", "read-only", "belongs to uid", "Python"]
)
def test_an_unsuitable_environment(shared, monkeypatch, tmp_path, problem):
    shared.path.mkdir()
    mounts, uid = tmp_path / "mounts", os.geteuid()
    escaped = str(shared.path).replace(" ", r"\040")
    mounts.write_text(f"disk / ext4 rw 0 0\nhost:/export {escaped} nfs4 rw 0 0\n")
    patches = {
        "network or FUSE file system": (volumes, "MOUNTS", mounts),
        "read-only": (os, "access", lambda *_, **__: False),
        "belongs to uid": (os, "geteuid", lambda: uid + 1),
        "Python": (sys, "frozen", True),
    }
    monkeypatch.setattr(*patches[problem], raising=False)
    with pytest.raises(folkmoot.FolkmootError, match=problem):
        shared.open().start()
    assert not list(shared.path.iterdir())


@pytest.mark.parametrize(
    ("content", "is_root", "has_access", "below", "advice"),
    [
        (".shared", False, True, "", "run as the owner. .*--allow-user"),  # a store that is in use
        ("", True, True, "", "run as the owner. "),  # root, before the service has started
        ("lost+found", False, False, "", "chown -R"),  # a new volume
        ("other", False, False, "", "check the path"),
        ("", False, False, "data", "run as that user"),  # the store may be out of sight
        ("other", False, True, "", "same subdirectory in every process"),
    ],
)
def test_another_user_is_not_sent_to_separate_locks(
    shared, monkeypatch, content, is_root, has_access, below, advice
):
    (shared.path / content).mkdir(parents=True)
    monkeypatch.setattr("folkmoot.runtime.system.ownership.is_root", lambda: is_root)
    monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    monkeypatch.setattr(os, "access", lambda *_, **__: has_access)
    with pytest.raises(folkmoot.StorageError, match=advice) as caught:
        folkmoot.sync.open(f"{shared.url}/{below}").start()
    assert ("shared://" in str(caught.value)) == ("subdirectory" in advice)


@pytest.mark.parametrize("module", ["__main__", "missing_module"])
def test_a_machine_that_cannot_be_imported(shared, module):
    machine = type("Local", (Tally,), {"__module__": module})
    with pytest.raises(folkmoot.UsageError, match=f"cannot import the machine {module}:Local"):
        shared.open(machines=[machine]).start()
    assert not shared.path.exists()


@pytest.mark.slow
@pytest.mark.parametrize("change", [("type_name", "renamed"), ("type_version", 2)])
def test_a_machine_that_differs_on_disk(shared, monkeypatch, change):
    monkeypatch.setattr(Tally, *change)
    with pytest.raises(folkmoot.UsageError, match="on disk"):
        shared.open(machines=[Tally]).start()


@pytest.mark.slow
def test_a_directory_that_is_open_exclusively(shared):
    with folkmoot.sync.open(shared.path) as owner:
        with pytest.raises(folkmoot.DirectoryLocked, match=f"pid {os.getpid()}.*folkmoot://"):
            shared.open().start()
        assert owner.counter("n").add(1) == 1


def test_a_broken_interpreter_reports_its_output(shared, monkeypatch):
    monkeypatch.setenv("PYTHONHASHSEED", "invalid")
    with pytest.raises(folkmoot.ConfigError, match=r"(?s)exited while starting.*PYTHONHASHSEED"):
        shared.open().start()


def test_a_peer_of_another_user_is_rejected(monkeypatch):
    one, other = socket.socketpair()
    with one, other:
        assert unix_sockets.check_peer(one) == os.getpid()
        monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
        with pytest.raises(PermissionError):
            unix_sockets.check_peer(one)


def test_the_interpreter_is_found_under_uwsgi(monkeypatch):
    monkeypatch.setattr(sys, "executable", "/usr/bin/uwsgi")
    assert launcher.interpreter().startswith(f"{sys.prefix}/bin/python")
