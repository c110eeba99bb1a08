"""File descriptors: clients leave some to the log."""

from __future__ import annotations

import os
import resource
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from folkmoot.core.errors import StorageError
from folkmoot.runtime.system.descriptors import (
    KEPT,
    is_one_of_the_last,
    raise_limit,
    room_for_links,
)
from folkmoot.server.storage.disk.files import SPARES, DirectoryFiles


@contextmanager
def allowed(count: int) -> Iterator[None]:
    """Let this process open `count` files in all."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (count, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


@contextmanager
def exhausted() -> Iterator[None]:
    """Let this process open nothing more, but for what it closes."""
    lowest_free = os.dup(0)
    os.close(lowest_free)
    with allowed(lowest_free):
        yield


def test_room_leaves_some_to_others() -> None:
    in_use = len(os.listdir("/dev/fd"))
    with allowed(1000):
        assert room_for_links() == 1000 - in_use - KEPT
        assert not is_one_of_the_last(1000 - KEPT)
        assert is_one_of_the_last(1000 - KEPT // 2)
    with allowed(in_use + 40):
        assert 1 <= room_for_links() <= 30
    with allowed(in_use):
        assert room_for_links() == 1


def test_a_program_may_open_as_many_files_as_the_system_lets_it() -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with allowed(min(soft, 200)):
        raise_limit()
        wanted = {hard, 10240} if hard == resource.RLIM_INFINITY else {hard}  # macOS has a cap
        assert resource.getrlimit(resource.RLIMIT_NOFILE)[0] in wanted


def test_the_log_goes_on_without_descriptors(tmp_path: Path) -> None:
    """Reproduces a leader that stopped when its log began a new file: clients had them all."""
    files = DirectoryFiles(tmp_path)
    files.lock()
    files.create("segments/1", 100)
    try:
        with exhausted():
            for number in range(2, 5 * SPARES):
                files.create(f"segments/{number}", 100)
                files.sync_dir("segments")
                files.write(f"segments/{number}", 0, b"written")
                assert files.read(f"segments/{number - 1}", 0, 7) in (b"written", bytes(7))
                assert f"{number}" in files.list("segments")
                files.release(f"segments/{number - 1}")
    finally:
        files.close()


def test_running_out_of_spare_descriptors_raises_storage_error(tmp_path: Path) -> None:
    files = DirectoryFiles(tmp_path)
    files.lock()
    try:
        with exhausted():
            for number in range(SPARES):
                files.create(f"{number}")
            with pytest.raises(StorageError, match="Too many open files"):
                files.create("one more")
    finally:
        files.close()
