"""The standard streams, and commands for the user's shell. On Windows, that is PowerShell."""

from __future__ import annotations

import errno
import io
import os
import re
import select
import shlex
import stat
import sys

SCRIPT_SUFFIX = ".exe" if sys.platform == "win32" else ""


def use_utf8() -> None:
    """Make redirected standard streams UTF-8, so that no locale changes a value in a pipe."""
    for stream in sys.stdin, sys.stdout, sys.stderr:
        if not isinstance(stream, io.TextIOWrapper) or stream.encoding.lower() == "utf-8":
            continue
        if not stream.isatty():
            stream.reconfigure(encoding="utf-8", errors=stream.errors)


def has_lost_reader(descriptor: int) -> bool:
    """Whether this is a pipe whose other end is closed. Always False on Windows."""
    if sys.platform == "win32":
        return False
    output = select.poll()
    output.register(descriptor, 0)  # errors only
    return any(event & select.POLLERR for _, event in output.poll(0))


def is_closed_pipe(error: BaseException) -> bool:
    """Whether a write to standard output has failed because its reader has exited."""
    if sys.platform == "win32" and isinstance(error, OSError) and error.errno == errno.EINVAL:
        return not error.filename and not error.winerror and stat.S_ISFIFO(os.fstat(1).st_mode)
    return isinstance(error, BrokenPipeError)


def run_command(program: str) -> str:
    """Return the command that runs the program at a path."""
    if sys.platform == "win32":
        return program if re.fullmatch(r"[\w.:\\-]+", program) else f"& {_quoted(program)}"
    return shlex.quote(program)


def export_command(name: str, value: str) -> str:
    """Return the command that sets an environment variable."""
    if sys.platform == "win32":
        return f"$env:{name} = {_quoted(value)}"
    return f"export {name}={shlex.quote(value)}"


def kill_command(pid: int) -> str:
    """Return the command that kills a process."""
    return f"taskkill /f /pid {pid}" if sys.platform == "win32" else f"kill -9 {pid}"


def _quoted(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"
