"""Run the command line as a child process."""

import subprocess
import sys

PROGRAM = [sys.executable, "-m", "folkmoot.cli"]


def run(*arguments: str, timeout_s: float = 30) -> subprocess.CompletedProcess[str]:
    return subprocess.run([*PROGRAM, *arguments], capture_output=True, text=True, timeout=timeout_s)
