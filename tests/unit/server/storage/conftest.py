"""The disks over which the storage's contract is tested."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from folkmoot.server.storage.disk.files import DirectoryFiles
from folkmoot.server.storage.disk.memory import MemoryFiles
from folkmoot.server.storage.disk.scratch_copy import OverlayFiles
from tests.support.storage.harness import Disk


@pytest.fixture(params=["directory", "memory", "overlay"])
def disk(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Disk]:
    """Gives the same disk again and again, as a restarted process sees it."""
    if request.param == "directory":
        yield lambda: DirectoryFiles(tmp_path / "data")
    elif request.param == "memory":
        files = MemoryFiles()
        yield lambda: files
    else:
        overlay = OverlayFiles(MemoryFiles(), MemoryFiles())
        yield lambda: overlay
