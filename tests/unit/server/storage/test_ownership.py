"""Root leaves a data directory usable for its owner."""

import errno
import os

import pytest

import folkmoot.sync
from folkmoot.core.config import AuditConfig
from folkmoot.core.errors import StorageError
from folkmoot.server.audit_trail import AuditTrail
from folkmoot.server.storage.disk.files import DirectoryFiles

OWNER = 54321, 54322
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")


@pytest.fixture
def directory(tmp_path):
    (path := tmp_path / "data").mkdir()
    os.chown(path, *OWNER)
    return path


def owners(directory):
    return {(one.stat().st_uid, one.stat().st_gid) for one in directory.rglob("*")}


@needs_root
def test_new_files_and_subdirectories_get_the_owner(directory):
    with folkmoot.sync.open(directory) as cluster:
        cluster.counter("runs").add(1)
    assert any(one.is_dir() for one in directory.iterdir())
    assert owners(directory) == {OWNER}


@needs_root
def test_audit_files_get_the_owner(directory):
    AuditTrail(AuditConfig(directory=str(directory)), 1, lambda: 0.0).close()
    assert owners(directory) == {OWNER}


@needs_root
def test_an_existing_file_behind_a_link_is_not_given_away(directory, tmp_path):
    (target := tmp_path / "private").touch()
    (directory / "LOCK").symlink_to(target)
    files = DirectoryFiles(directory)
    files.lock()
    files.close()
    assert target.stat().st_uid == 0


@needs_root
def test_a_backup_in_another_users_directory_stays_private(directory):
    files = DirectoryFiles(directory)  # not locked, so not a data directory
    files.create("backup.fm")
    files.close()
    assert (directory / "backup.fm").stat().st_uid == 0


@pytest.mark.parametrize("is_owner", [False, True])
def test_a_permission_error_names_the_owner_and_a_remedy(tmp_path, monkeypatch, is_owner):
    def deny(path, *_):
        raise PermissionError(errno.EACCES, "Permission denied", os.fspath(path))

    (tmp_path / "MANIFEST").touch()
    files, owner = DirectoryFiles(tmp_path), os.geteuid()
    me = owner if is_owner else owner + 1
    with monkeypatch.context() as patch:
        patch.setattr(os, "open", deny)
        patch.setattr(os, "geteuid", lambda: me)
        with pytest.raises(StorageError) as raised:
            files.read("MANIFEST")
    remedy = f"chmod -R u+rwX {tmp_path}" if is_owner else f"chown -R {me} {tmp_path}"
    assert remedy in str(raised.value)
    assert is_owner or f"MANIFEST belongs to uid {owner}" in str(raised.value)
    assert "disk" not in str(raised.value)
