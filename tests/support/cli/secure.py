"""Run the command line against servers that require TLS."""

from __future__ import annotations

import contextlib
import subprocess
import sys
from collections.abc import Iterator

import pytest

from tests.support.cli.runner import cli

PROGRAM = sys.executable, "-m", "folkmoot"


def run(url: str, line: str, code: int = 0, **environment: str) -> str:
    """Run a CLI command, check that it exits with `code`, and return its stdout and stderr.

    For speed, it runs in this process, unless it could affect the process: `server`, `bench`,
    `watch`, `export` and commands with `--` run in a child.
    """
    words = ["--url", url, *line.split()]
    with pytest.MonkeyPatch.context() as patch:
        for name, value in environment.items():
            patch.setenv(name, value)
        if not {"--", "server", "bench", "watch", "export"} & {*words}:
            return cli(words, code).text
        done = subprocess.run([*PROGRAM, *words], input="", capture_output=True, text=True)
    text = done.stdout + done.stderr
    assert done.returncode == code, f"{line}: {text}"
    return text


@contextlib.contextmanager
def running(url: str, *words: str) -> Iterator[subprocess.Popen[str]]:
    command = [*PROGRAM, "--url", url, *words]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.terminate()
