"""A program that uses the package without what only Linux, or only POSIX, has.

Run by test_other_systems.py with a system and a URL: the nearest thing to a Mac or to Windows here.
"""

import asyncio  # what others have made is loaded before anything is taken away
import concurrent.futures  # noqa: F401
import contextlib
import importlib
import io
import logging
import multiprocessing  # noqa: F401
import os
import random  # noqa: F401
import select
import signal
import subprocess  # noqa: F401
import sys
import tempfile
import time

import pytest

for name in ("anyio._backends._asyncio", "attrs", "msgpack", "click", "rich.console"):
    importlib.import_module(name)

ONLY_LINUX = {
    os: "eventfd eventfd_read eventfd_write EFD_NONBLOCK EFD_CLOEXEC fdatasync posix_fallocate",
    time: "CLOCK_BOOTTIME",
}
ONLY_POSIX = {
    os: "register_at_fork fork getuid geteuid O_DIRECTORY O_CLOEXEC statvfs fchmod killpg setsid "
    "pread pwrite chown fchown getsid getpgrp sysconf O_NOFOLLOW O_NONBLOCK WNOHANG",
    select: "poll",
    asyncio.SelectorEventLoop: "add_signal_handler",
    time: "clock_gettime CLOCK_MONOTONIC",
    signal: "SIGKILL SIGHUP SIGCONT SIGSTOP SIGUSR1 SIGUSR2 SIGPIPE SIGQUIT SIGCHLD SIGALRM "
    "SIGTSTP SIGTTIN SIGTTOU setitimer",
}


def become(system: str) -> None:
    """Take away what that system does not have."""
    lacks = [ONLY_LINUX] if system == "darwin" else [ONLY_LINUX, ONLY_POSIX]
    for missing in lacks:
        for module, names in missing.items():
            for name in names.split():
                if hasattr(module, name):
                    delattr(module, name)
    if system == "win32":
        for name in ("fcntl", "termios", "pwd", "grp", "resource", "uvloop"):
            sys.modules[name] = None  # type: ignore[assignment]
    sys.platform = system


def run_cli(url, line):
    from folkmoot import cli

    sys.argv = ["folkmoot", "--url", url, *line.split()]
    with contextlib.redirect_stderr(io.StringIO()) as errors, pytest.raises(SystemExit) as end:
        cli.main()
    return end.value.code, errors.getvalue()


def main(system: str, url: str) -> None:
    become(system)
    import folkmoot
    import folkmoot.sync

    logging.basicConfig()
    for where in (url, "memory://"):
        with folkmoot.sync.open(where) as cluster:
            assert cluster.counter("n").add(1) > 0
            with cluster.lock("l").hold(timeout=5) as held:
                cluster.map("m").set("k", held.token, fence=held)
    for line in ("set m k 1", "get m k", "ls", "status", "locks", "member ls"):
        code, errors = run_cli(url, line)
        assert code == 0, errors
    if system == "win32":
        from folkmoot.cli.app import COMMANDS

        for command in COMMANDS:
            assert (result := run_cli(url, f"{command} --help")) == (0, ""), result
        for line in ("lock l true", "elect e true", "server", "up", "demo"):
            code, errors = run_cli(url, line)
            assert (code, "needs Linux or macOS" in errors) == (2, True), errors
        with pytest.raises(folkmoot.StorageError, match="needs Linux or macOS"):
            folkmoot.sync.open(os.path.join(tempfile.gettempdir(), "data")).start()


if __name__ == "__main__":
    main(*sys.argv[1:])
