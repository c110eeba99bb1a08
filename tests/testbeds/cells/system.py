"""The operating system as a cell uses it: tools, namespaces, and waiting with a limit."""

from __future__ import annotations

import os
import subprocess
import time
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")

ISOLATED = (
    *("setpriv", "--pdeathsig=KILL", "unshare"),
    *(["--map-root-user"] if os.geteuid() else []),
    *("--net", "--mount", "--pid", "--mount-proc", "--kill-child"),
)
"""Runs a command as process 1 of new namespaces. When it or its caller ends, even by SIGKILL, the
kernel removes all its processes, mounts, loop devices, links and firewall rules."""


class CellFailed(Exception):
    """The cell cannot go on."""


def run(*command: object, stdin: str = "") -> str:
    """Run a tool and return its output."""
    words = [str(word) for word in command]
    done = subprocess.run(words, input=stdin, capture_output=True, text=True, timeout=60)
    if done.returncode:
        raise CellFailed(f"`{' '.join(words)}` failed: {done.stderr.strip()}")
    return done.stdout


def wait_until(what: str, find: Callable[[], T | None], limit_s: float = 30) -> T:
    """Return the first true result of `find`."""
    deadline = time.monotonic() + limit_s
    while not (found := find()):
        if time.monotonic() > deadline:
            raise CellFailed(f"not within {limit_s:g} s: {what}")
        time.sleep(0.1)
    return found
