"""A real file system that is small enough to fill."""

import os
import shutil
import subprocess
from contextlib import contextmanager

import pytest


@contextmanager
def tmpfs(directory, size):
    """Mount a tmpfs of a size such as "6m" on a new directory, or skip the test."""
    if os.geteuid() != 0 or shutil.which("mount") is None:
        pytest.skip("mounting a small tmpfs needs root")
    directory.mkdir()
    mount = ["mount", "-t", "tmpfs", "-o", f"size={size}", "none", directory]
    mounted = subprocess.run(mount, capture_output=True, text=True)
    if mounted.returncode:
        pytest.skip(f"a small tmpfs cannot be mounted here: {mounted.stderr.strip()}")
    try:
        yield directory
    finally:
        subprocess.run(["umount", directory], check=True)
