"""Emulates a slower disk by delaying each sync of the servers that a benchmark starts."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

DELAY_MS = 1


def missing(peer: str) -> str:
    """Return why a peer's syncs cannot be delayed, or an empty string."""
    if peer == "etcd":
        return "its syncs cannot be delayed, because Go bypasses the C library"
    return "" if shutil.which("cc") else "delaying syncs needs cc (Debian: apt install gcc)"


@contextmanager
def in_new_processes() -> Iterator[None]:
    """Delay `fsync()` and `fdatasync()` in each process that is started within the block."""
    with tempfile.TemporaryDirectory() as folder:
        Path(folder).chmod(0o755)  # PostgreSQL may run as another user
        library, source = f"{folder}/slow_sync.so", Path(__file__).with_suffix(".c")
        options = ["-shared", "-fPIC", f"-DDELAY_NS={DELAY_MS * 10**6}"]
        subprocess.run(["cc", *options, "-o", library, str(source)], check=True)
        with patch.dict(os.environ, LD_PRELOAD=library):
            yield
