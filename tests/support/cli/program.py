"""Run the command line as a child process."""

import subprocess
import sys
import time
from collections.abc import Callable
from typing import Any

PROGRAM = [sys.executable, "-m", "folkmoot.cli"]


def run(*arguments: str, timeout_s: float = 30) -> subprocess.CompletedProcess[str]:
    return subprocess.run([*PROGRAM, *arguments], capture_output=True, text=True, timeout=timeout_s)


def until(holds: Callable[[], Any], timeout_s: float = 20) -> Any:
    """Wait until it holds; return what it returned."""
    end = time.monotonic() + timeout_s
    while not (found := holds()):
        assert time.monotonic() < end, "it did not come to hold"
        time.sleep(0.05)
    return found
