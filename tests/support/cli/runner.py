"""Run the command line in this process."""

import io
import shlex
from contextlib import redirect_stderr, redirect_stdout

import attrs

from folkmoot.cli import app


@attrs.frozen
class Done:
    code: int
    out: str
    err: str

    @property
    def text(self):
        return self.out + self.err

    @property
    def rows(self):
        return [line.split("\t") for line in self.out.splitlines()]


def cli(line, code=0, *, url=None, capture=None):
    """Run a line or a list of words, and check the exit code unless `code` is None.

    Pass `capture=capfd` to include the output of child processes.
    """
    words = shlex.split(line) if isinstance(line, str) else [*map(str, line)]
    if url:
        words = ["--url", url, *words]
    if capture:
        capture.readouterr()
        done = Done(app.run(words), *capture.readouterr())
    else:
        with redirect_stdout(_stream()) as out, redirect_stderr(_stream()) as err:
            result = app.run(words)
        done = Done(result, out.buffer.getvalue().decode(), err.buffer.getvalue().decode())
    assert code in (None, done.code), f"{line}: {done}"
    return done


def _stream():
    return io.TextIOWrapper(io.BytesIO(), "utf-8", newline="", write_through=True)
