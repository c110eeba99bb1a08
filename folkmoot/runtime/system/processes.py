"""Starting, stopping and observing processes."""

from __future__ import annotations

import os
import signal
import sys
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from typing import IO, TYPE_CHECKING, Any

if TYPE_CHECKING:
    from subprocess import Popen

CAN_SUPERVISE = sys.platform != "win32"
"""Whether the system has the process groups and signals that `cli/jobs` needs."""
_PIPE_POLL_S = 0.01
_TCP_LISTEN = "0A"

if sys.platform == "win32":
    import subprocess

    from folkmoot.runtime.system import _windows

    def spawn_daemon(
        python: str,
        program: str,
        arguments: Sequence[str],
        variables: Mapping[str, str],
        streams: tuple[int | None, int],
    ) -> Callable[[], object]:
        """Run Python code with no console, and outside our Windows job object if possible."""
        command = [python, "-P", "-c", program, *arguments]
        source, output = subprocess.DEVNULL if streams[0] is None else streams[0], streams[1]

        def start(flags: int) -> Popen[bytes]:
            return _start(command, variables, source, output, subprocess.DETACHED_PROCESS | flags)

        try:
            return start(subprocess.CREATE_BREAKAWAY_FROM_JOB).wait
        except PermissionError:
            return start(0).wait

    def start_child(
        command: Sequence[str], variables: Mapping[str, str], log: IO[bytes]
    ) -> Popen[bytes]:
        """Start Python with a pipe as its standard input. Ctrl-C does not reach it."""
        return _start(command, variables, subprocess.PIPE, log.fileno(), 0)

    def ask_to_stop(child: Popen[bytes]) -> None:
        """Close the child's standard input. It must watch for that, as it cannot be signalled."""
        if child.stdin is not None:
            child.stdin.close()

    def _start(
        command: Sequence[str], variables: Mapping[str, str], source: int, output: int, flags: int
    ) -> Popen[bytes]:
        # A virtual environment's python.exe starts the real one as its child, which would have
        # another process ID and open a console window. Bypass it, as `multiprocessing` does.
        python, base = command[0], getattr(sys, "_base_executable", sys.executable)
        if python == sys.executable != base:
            python, variables = base, {**variables, "__PYVENV_LAUNCHER__": python}
        return subprocess.Popen(  # noqa: S603 - our own program
            [python, *command[1:]],
            stdin=source,
            stdout=output,
            stderr=output,
            env=variables,
            creationflags=subprocess.CREATE_NEW_PROCESS_GROUP | flags,
        )

else:
    import posix  # gevent's versions of `subprocess` and `os.waitpid` work only in the main thread

    # This runs without `site`, so every descriptor is an inherited one. Start-up hooks, such as
    # `sitecustomize`, run only in the next interpreter, which keeps their files and threads.
    # It calls `setsid` because not every build of Python has posix_spawn(setsid=True).
    _DAEMONIZE = """\
import os, sys
os.setsid()
if os.fork():
    os._exit(0)
try:
    end = max(map(int, os.listdir("/dev/fd"))) + 1
except FileNotFoundError:
    end = os.sysconf("SC_OPEN_MAX")
os.closerange(3, end)
os.execv(sys.argv[1], sys.argv[1:])
"""

    def spawn_daemon(
        python: str,
        program: str,
        arguments: Sequence[str],
        variables: Mapping[str, str],
        streams: tuple[int | None, int],
    ) -> Callable[[], object]:
        """Run Python code that may outlive this process. It inherits only its standard streams.

        `streams` are the descriptors for its input (None for no input) and its output. Returns a
        blocking function that reaps the process; call it in a thread.
        """
        source, output = streams
        command = [python, "-S", "-P", "-c", _DAEMONIZE, python, "-P", "-c", program, *arguments]
        pid = posix.posix_spawn(
            python,
            command,
            variables,
            file_actions=[
                (os.POSIX_SPAWN_DUP2, output, 1),
                (os.POSIX_SPAWN_DUP2, output, 2),
                (os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0)
                if source is None
                else (os.POSIX_SPAWN_DUP2, source, 0),
            ],
            setsigmask=(),
            setsigdef=(signal.SIGTERM, signal.SIGCHLD),
        )
        return lambda: _reap(pid)

    def _reap(pid: int) -> None:
        """Wait for the spawned process, and then for the daemon if this process has adopted it.

        The daemon is an orphan in the process group `pid`. Only PID 1 and subreapers adopt orphans;
        in any other process the second wait fails at once.
        """
        for target in pid, -pid:
            with suppress(ChildProcessError):  # gunicorn, for example, reaps all children
                posix.waitpid(target, 0)

    def start_child(
        command: Sequence[str], variables: Mapping[str, str], log: IO[bytes]
    ) -> Popen[bytes]:
        """Start Python with a pipe as its standard input. Ctrl-C does not reach it."""
        from subprocess import PIPE, Popen

        return Popen(  # noqa: S603 - our own program
            command, stdin=PIPE, stdout=log, stderr=log, start_new_session=True, env=variables
        )

    def ask_to_stop(child: Popen[bytes]) -> None:
        """Ask a child to stop gracefully, even if it is paused."""
        child.send_signal(signal.SIGCONT)
        child.terminate()


def at_fork(**hooks: Callable[[], Any]) -> None:
    """Like `os.register_at_fork`. It does nothing on a system without forks."""
    if sys.platform != "win32":
        os.register_at_fork(**hooks)


def posix_session() -> int:
    """Return the ID of this process's POSIX session, or 0 on Windows."""
    if sys.platform == "win32":
        return 0
    return os.getsid(0)


def installed_python() -> str:
    """Return where this environment's interpreter is normally installed."""
    if sys.platform == "win32":
        folder = "" if sys.prefix == sys.base_prefix else "Scripts"
        return os.path.join(sys.prefix, folder, "python.exe")
    return f"{sys.prefix}/bin/python{sys.version_info.major}.{sys.version_info.minor}"


def read_input() -> bytes:
    """Wait for some bytes of standard input, without obstructing other threads."""
    if sys.platform == "win32":
        # A blocked read holds up every other call on the pipe, and loading a DLL may make one.
        while _windows.is_pipe_empty(0):
            time.sleep(_PIPE_POLL_S)
    return os.read(0, 4096)


async def wait_for_pipe(descriptor: int, sleep: Callable[[float], Awaitable[None]]) -> None:
    """Wait until a pipe has data or has ended. On Windows, this polls with `sleep`."""
    if sys.platform == "win32":
        while _windows.is_pipe_empty(descriptor):
            await sleep(_PIPE_POLL_S)
    else:
        import anyio

        await anyio.wait_readable(descriptor)


def is_running(pid: int) -> bool:
    """Whether a process of any user has this ID. On Linux, a zombie does not count."""
    # On Windows, `os.kill(pid, 0)` would send Ctrl-C instead of testing for the process.
    if sys.platform == "win32":
        import psutil

        return bool(psutil.pid_exists(pid))
    with suppress(OSError), open(f"/proc/{pid}/status", "rb") as status:
        # A zombie has exited, although a container's init may be slow to reap it.
        if b"\nState:\tZ" in status.read():
            return False
    try:
        with suppress(PermissionError):
            os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


def listening_ports(pid: int) -> set[int]:
    """Return the TCP ports that a process listens on; empty if the system does not reveal them."""
    opened, ports = set[str](), set[int]()
    with suppress(OSError), os.scandir(f"/proc/{pid}/fd") as descriptors:
        for descriptor in descriptors:
            with suppress(FileNotFoundError):  # closed meanwhile
                opened.add(os.readlink(descriptor))
    for family in "tcp", "tcp6":
        with suppress(OSError), open(f"/proc/{pid}/net/{family}", encoding="ascii") as table:
            for row in map(str.split, table):
                address, state, inode = row[1], row[3], row[9]
                if state == _TCP_LISTEN and f"socket:[{inode}]" in opened:
                    ports.add(int(address.rpartition(":")[2], 16))
    return ports


def ending(status: int) -> str:
    """Describe how a process ended, given its `Popen.returncode`."""
    if status >= 0:
        return f"exited with status {status}"
    try:
        return f"was ended by {signal.Signals(-status).name}"
    except ValueError:
        return f"was ended by signal {-status}"
