"""Run, pause and inspect child processes."""

import os
import signal
import subprocess
import sys
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.support.polling import wait_until


def run_python(*arguments, timeout=50, **options) -> subprocess.CompletedProcess[str]:
    """Run this interpreter and capture its output. The options are those of `subprocess.run`."""
    command = [sys.executable, *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=timeout, **options)


@contextmanager
def paused(pid):
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


def freeze(pid):
    """Stop a process on Linux, and wait until none of its threads runs."""
    os.kill(pid, signal.SIGSTOP)
    # The thread that takes the signal stops the others before itself.
    wait_until(lambda: "State:\tT" in Path(f"/proc/{pid}/status").read_text())


def is_running(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    with suppress(FileNotFoundError):
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    return True
