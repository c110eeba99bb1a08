"""A fork has copies of the descriptors that lock a data directory."""

import os
from pathlib import Path

import pytest

from folkmoot.core.errors import DirectoryLocked
from folkmoot.server.storage.disk.directory_lock import DirectoryLock

pytestmark = pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")


def test_a_fork_that_lives_on_does_not_keep_the_directory_locked(tmp_path: Path) -> None:
    lock, (reading, writing) = DirectoryLock(tmp_path), os.pipe()
    if not (child := os.fork()):
        os.read(reading, 1)
        os._exit(0)
    try:
        lock.close()
        DirectoryLock(tmp_path).close()
    finally:
        os.write(writing, b".")
        os.waitpid(child, 0)
        os.close(reading)
        os.close(writing)


def test_a_fork_that_closes_its_copy_does_not_unlock_the_directory(tmp_path: Path) -> None:
    lock = DirectoryLock(tmp_path)
    if not (child := os.fork()):
        lock.close()
        os._exit(0)
    os.waitpid(child, 0)
    with pytest.raises(DirectoryLocked):
        DirectoryLock(tmp_path)
    lock.close()
