"""Run the command line against servers that require TLS."""

from __future__ import annotations

import contextlib
import io
import subprocess
import sys
from collections.abc import Iterator

import pytest

from folkmoot.cli import app

PROGRAM = sys.executable, "-m", "folkmoot"


def run(url: str, line: str, code: int = 0, **environment: str) -> str:
    """Run a command: in this process, which is quicker, unless it would change the process."""
    words, said = ["--url", url, *line.split()], io.StringIO()
    with pytest.MonkeyPatch.context() as patch:
        for name, value in environment.items():
            patch.setenv(name, value)
        if {"--", "server", "bench", "watch", "export"} & {*words}:
            done = subprocess.run([*PROGRAM, *words], input="", capture_output=True, text=True)
            found, text = done.returncode, done.stdout + done.stderr
        else:
            with contextlib.redirect_stdout(said), contextlib.redirect_stderr(said):
                found, text = app.run(words), said.getvalue()
    assert found == code, f"{line}: {text}"
    return text


@contextlib.contextmanager
def running(url: str, *words: str) -> Iterator[subprocess.Popen[str]]:
    command = [*PROGRAM, "--url", url, *words]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.terminate()
