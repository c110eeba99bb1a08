"""Run the programs in examples/, and read their output."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from tests import ROOT

EXAMPLES = ROOT / "examples"


@contextmanager
def lines_of(url: str, *command: str) -> Iterator[tuple[subprocess.Popen[str], Iterator[str]]]:
    """Start a Python program, yield it with an iterator over its output, and kill it on exit."""
    process = subprocess.Popen(
        [sys.executable, "-u", "-W", "error", *command],
        env={**os.environ, "FOLKMOOT_URL": url},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    assert process.stdout is not None
    try:
        yield process, iter(process.stdout)
    finally:
        process.kill()
        process.communicate()


UWSGI = str(Path(sys.executable).parent / "uwsgi")


class Program:
    """A background process whose output is collected in a file."""

    def __init__(self, directory: Path, command: tuple[str, ...]) -> None:
        self._output = directory / f"{time.monotonic_ns()}.log"
        with self._output.open("wb") as output:
            self.process = subprocess.Popen(
                command if command[0] == UWSGI else [sys.executable, "-m", *command],
                stdout=output,
                stderr=subprocess.STDOUT,
                start_new_session=True,
                cwd=ROOT,
                env={**os.environ, "BROKER_FOLDER": str(directory / "broker")},
            )

    @property
    def output(self) -> str:
        return self._output.read_text()

    def end(self) -> None:
        """Send SIGTERM, then kill the process group within 2 s: Celery workers are slow to stop."""
        self.process.terminate()
        with suppress(subprocess.TimeoutExpired):
            self.process.wait(2)
        self.kill()

    def kill(self) -> None:
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()


def until(is_so: Callable[[], object], program: Program, within_s: float = 40.0) -> None:
    """Wait for a condition. On a timeout, fail with the program's output."""
    limit = time.monotonic() + within_s
    while not is_so():
        assert time.monotonic() < limit, program.output
        time.sleep(0.05)


def ask(url: str, method: str = "GET") -> dict[str, object] | None:
    """Return a service's JSON response, or None after an HTTP error or a connection failure."""
    try:
        with urllib.request.urlopen(urllib.request.Request(url, method=method), timeout=20) as got:
            found: dict[str, object] = json.load(got)
            return found
    except urllib.error.HTTPError as response:
        response.close()
        return None
    except (urllib.error.URLError, ConnectionError, TimeoutError):
        return None
