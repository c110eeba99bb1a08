"""What a guarded directory does when another program changes its files."""

import errno
import os
import shutil

import pytest

from folkmoot.core.errors import DirectoryLocked, StorageCorrupt, StorageError
from folkmoot.runtime import data_layout
from folkmoot.runtime.data_directory import warn_of_saved_copies
from folkmoot.server.storage.disk import directory_lock, files, guarded
from folkmoot.server.storage.disk.files import DirectoryFiles, replace_file
from folkmoot.server.storage.disk.guarded import GuardedFiles
from tests.support.asyncio_only import anyio_backend  # noqa: F401

SEGMENT, ITEMS = "log/0000000001.seg", "prefix/0000000001.items"
CONTENTS = {
    SEGMENT: b"entries",
    ITEMS: b"items",
    data_layout.HARD_STATE: b"vote",
    "MANIFEST": b"index",
}
pytestmark = pytest.mark.skipif(os.name != "posix", reason="removes open files")


def replace(path):
    path.with_name("other").write_bytes(b"something else")
    path.with_name("other").replace(path)


CHANGES = {
    "removed": os.remove,
    "replaced": replace,
    "overwritten": lambda path: path.write_bytes(b"something else"),
}


@pytest.fixture
def root(tmp_path):
    return tmp_path / "data"


@pytest.fixture
def guard(root):
    """A sole server's directory. Its segment is open for writing."""
    guard = GuardedFiles(DirectoryFiles(root), is_embedded=True)
    guard.is_alone = lambda: True
    guard.lock()
    for name, data in CONTENTS.items():
        guard.create(name)
        guard.write(name, 0, data)
        if name != SEGMENT:
            guard.release(name)
    assert guard.scan() == ""
    yield guard
    guard.close()


def saved(root):
    """Return the contents of each copy that a server has saved."""
    copies = root.glob(f"{data_layout.SAVED_DIR_PREFIX}*")
    return [{name: (one / name).read_bytes() for name in CONTENTS} for one in copies]


@pytest.mark.parametrize("name", [SEGMENT, data_layout.HARD_STATE, "MANIFEST"])
@pytest.mark.parametrize("change", CHANGES)
def test_a_sole_server_continues_in_memory(guard, root, name, change):
    losses = []
    guard.on_loss = lambda: losses.append(name)
    CHANGES[change](root / name)
    assert guard.scan() == guard.scan() == f"{name} was {change} while the server was using it"
    assert losses == [name]
    before = {path: path.read_bytes() for path in root.rglob("*") if path.is_file()}
    guard.write(SEGMENT, 7, b" and more")
    guard.sync(SEGMENT)
    guard.create("log/0000000002.seg")
    replace_file(guard, "MANIFEST", b"later", data_layout.NEW_MANIFEST)
    with pytest.raises(StorageError, match="cannot link"):
        guard.link(SEGMENT, "rescue/segment")
    assert guard.read(SEGMENT, 7, 9) == b" and more"
    assert {path: path.read_bytes() for path in root.rglob("*") if path.is_file()} == before
    guard.close()
    whole = CONTENTS | {SEGMENT: b"entries and more", "MANIFEST": b"later"}
    assert saved(root) == ([] if change == "overwritten" else [whole])


@pytest.mark.parametrize(
    ("is_alone", "advice"), [(None, "Start it again"), (lambda: False, "cannot store writes")]
)
def test_any_other_server_stops(guard, root, is_alone, advice):
    guard.is_alone = is_alone
    os.remove(root / SEGMENT)
    guard.scan()
    with pytest.raises(StorageError, match=advice):
        guard.write(SEGMENT, 7, b"more")
    with pytest.raises(StorageError, match=advice):
        guard.read(SEGMENT)
    guard.close()
    assert saved(root) == []


@pytest.mark.parametrize(
    "operation",
    [
        lambda guard: guard.release(SEGMENT),
        lambda guard: guard.truncate(SEGMENT, 3),
        lambda guard: guard.size(SEGMENT),
    ],
)
def test_the_servers_own_operation_does_not_hide_a_change(guard, root, operation):
    guard._check_at = float("inf")  # the regular check is not due
    os.remove(root / SEGMENT)
    operation(guard)
    assert "was removed" in guard.loss


def test_the_cheap_check_notices_a_copy_over_the_segment(guard, root):
    guard.write(SEGMENT, 7, b"more")
    assert guard.check() == ""
    (root / SEGMENT).write_bytes(b"an older copy")
    guard._check_at = 0
    assert "was overwritten" in guard.check()


def test_a_manifest_that_vanishes_with_its_directory_is_kept_in_memory(guard, root):
    guard.create(data_layout.NEW_MANIFEST)
    guard.write(data_layout.NEW_MANIFEST, 0, b"later")
    rename = guard._directory.rename
    guard._directory.rename = lambda *names: (shutil.rmtree(root), rename(*names))
    guard.rename(data_layout.NEW_MANIFEST, "MANIFEST")
    assert guard.loss
    assert guard.read("MANIFEST") == b"later"


def test_an_error_without_a_loss_is_raised(guard):
    with pytest.raises(StorageError, match="cannot rename"):
        guard.rename("absent", "other")
    with pytest.raises(StorageError, match="cannot read"):
        guard.read("absent")
    guard.create("unwatched", 4)
    guard.truncate("unwatched", 2)
    assert (guard.size("unwatched"), guard.loss) == (2, "")


def test_a_removed_snapshot_file_is_read_from_its_descriptor_and_saved(guard, root, caplog):
    os.remove(root / ITEMS)
    assert (guard.scan(), guard.changed) == ("", {ITEMS: "removed"})
    assert guard.read(ITEMS) == b"items"
    assert guard.list("prefix") == ["0000000001.items"]
    guard.close()
    assert saved(root) == [CONTENTS]
    warn_of_saved_copies(str(root))
    assert "an earlier server saved a copy" in caplog.text


def test_a_removed_snapshot_file_that_is_obsolete_is_forgotten(guard, root):
    os.remove(root / ITEMS)
    guard.scan()
    guard.unlink(ITEMS)
    with pytest.raises(StorageError, match="cannot read"):
        guard.read(ITEMS)
    assert (guard.scan(), guard.changed) == ("", {})


def test_without_a_descriptor_a_removed_file_is_corrupt(guard, root):
    guard._watch._descriptors_max = 0
    guard.release(ITEMS)
    os.remove(root / ITEMS)
    guard.scan()
    with pytest.raises(StorageCorrupt, match="cannot read"):
        guard.read(ITEMS)


def test_a_moved_directory_has_lost_nothing(guard, root):
    root.rename(root.with_name("moved"))
    assert (guard.scan(), guard.is_in_place()) == ("", False)


def test_an_embedded_node_stops_soon_after_its_directory_is_removed(guard, root, monkeypatch):
    shutil.rmtree(root)
    assert guard.scan()
    assert guard.free_bytes() > 0
    monkeypatch.setattr(guarded, "CLOSE_S", -1)
    with pytest.raises(StorageError, match="restore a backup"):
        guard.free_bytes()


def test_the_hooks_of_a_fork_disable_only_locked_directories(root, tmp_path, monkeypatch):
    monkeypatch.setattr(files, "_LOCKED", set())
    monkeypatch.setattr(guarded, "_LOCKED", set())
    locked, closed = GuardedFiles(DirectoryFiles(root)), DirectoryFiles(tmp_path / "closed")
    locked.lock()
    locked.create(SEGMENT)
    closed.lock()
    closed.close()
    files._after_fork()
    guarded._after_fork()
    assert (locked._watch.files, closed.list()) == ({}, [".gitignore", "LOCK"])
    with pytest.raises(StorageError, match="this is its fork"):
        locked.list()


@pytest.mark.parametrize("has_file", [False, True])
@pytest.mark.parametrize("code", [errno.EROFS, errno.ENOSPC, errno.EINVAL])
def test_an_unwritable_directory_can_still_be_locked(tmp_path, monkeypatch, code, has_file):
    def fail(*_):
        raise OSError(code, "no")

    if has_file:
        (tmp_path / "LOCK").touch()
    monkeypatch.setattr(directory_lock, "open_inheriting", fail)
    if code == errno.EINVAL:
        with pytest.raises(OSError, match="no"):
            directory_lock.DirectoryLock(tmp_path)
        return
    lock = directory_lock.DirectoryLock(tmp_path)
    with pytest.raises(DirectoryLocked):
        directory_lock.DirectoryLock(tmp_path)
    lock.close()
