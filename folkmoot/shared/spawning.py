"""Spawning the process of a background server. `boot.py` is the other side.

The command line uses this before it imports the client, so keep imports light.
"""

from __future__ import annotations

import json
import os
import posix  # gevent's versions of `subprocess` and `os.waitpid` work only in the main thread
import signal
import stat
import sys
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from functools import partial

from folkmoot.core.runtime import native
from folkmoot.shared import boot
from folkmoot.shared.layout import Layout

_PROGRAM = (
    "import os;os.setsid();"  # not every build of Python has posix_spawn(setsid=True)
    f"import json,sys;r=json.loads(os.environ['{boot.REQUEST_VARIABLE}']);sys.path[:]=r['path'];"
    "from folkmoot.shared.boot import main;main(r)"
)


def spawn(request: Mapping[str, object], standard_input: int | None = None) -> int:
    """Start a server process. Return the pipe that it reports on, which the caller must close."""
    python = interpreter()
    variables = {**os.environ, boot.REQUEST_VARIABLE: json.dumps(request)}
    if path := variables.get("PYTHONPATH"):  # Python cannot start if it fails to resolve these
        variables["PYTHONPATH"] = os.pathsep.join(absolute(path.split(os.pathsep)))
    reader, writer = os.pipe()
    try:
        pid = posix.posix_spawn(
            python,
            [python, "-P", "-c", _PROGRAM, "folkmoot-shared-server", str(request["root"])],
            variables,
            file_actions=[
                (os.POSIX_SPAWN_DUP2, writer, 1),
                (os.POSIX_SPAWN_DUP2, writer, 2),
                (os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0)
                if standard_input is None
                else (os.POSIX_SPAWN_DUP2, standard_input, 0),
            ],
            setsigmask=(),
            setsigdef=(signal.SIGTERM, signal.SIGCHLD),
        )
    except BaseException:
        os.close(reader)
        raise
    finally:
        os.close(writer)
    with suppress(RuntimeError):  # no thread can start while the interpreter exits
        native.new_thread(partial(_reap, pid), "folkmoot-reaper").start()
    return reader


class Preloaded:
    """A process that imports the server while this one imports the client.

    It touches no file until it is given a request, and exits if this process never sends one.
    """

    def __init__(self, layout: Layout) -> None:
        self.spawn_lock = layout.spawn
        with ExitStack() as stack:
            stack.callback(layout.spawn.release)
            requests, self._requests = os.pipe()
            stack.callback(os.close, self._requests)
            try:
                request = {"root": layout.root, "path": absolute(sys.path), "mode": "preload"}
                self._reports = spawn(request, requests)
            finally:
                os.close(requests)
            stack.callback(os.close, self._reports)
            self._cleanup = stack.pop_all()

    def start(self, request: Mapping[str, object]) -> int:
        """Make it a server. Like `spawn`, return the pipe that it reports on."""
        with suppress(BrokenPipeError):  # it was killed; the launcher notices and tries again
            os.write(self._requests, json.dumps({**request, "path": []}).encode() + b"\n")
        return os.dup(self._reports)

    def close(self) -> None:
        """Let the process exit, unless it was started. Idempotent."""
        self._cleanup.close()


_preloaded: dict[str, Preloaded] = {}


@contextmanager
def preloading(path: str) -> Iterator[None]:
    """Have a server ready for the block, if the directory is closed and nobody is opening it."""
    with ExitStack() as stack:
        with suppress(Exception):  # opening the directory reports what is wrong
            layout = Layout(os.path.realpath(path))
            found = os.lstat(layout.path)
            is_ours = stat.S_ISDIR(found.st_mode) and found.st_uid == os.geteuid()
            if is_ours and not layout.has_server() and layout.spawn.try_acquire():
                preloaded = _preloaded[layout.root] = Preloaded(layout)
                stack.callback(_preloaded.pop, layout.root, None)
                stack.callback(preloaded.close)
        yield


def take_preloaded(layout: Layout) -> Preloaded | None:
    """Return this directory's preloaded server, if any. `layout` takes over its SPAWN lock."""
    preloaded = _preloaded.pop(os.path.realpath(layout.root), None) if _preloaded else None
    if preloaded is not None:
        layout.spawn = preloaded.spawn_lock
    return preloaded


def _reap(pid: int) -> None:
    """Wait for the spawned process, and then for the server if this process has adopted it.

    The server is an orphan in the process group `pid`. Only PID 1 and subreapers adopt orphans;
    in any other process the second wait fails at once.
    """
    for target in pid, -pid:
        with suppress(ChildProcessError):  # the application may reap all children, as gunicorn does
            posix.waitpid(target, 0)


def absolute(paths: Iterable[str]) -> list[str]:
    """Make paths absolute. Relative ones are dropped if the working directory was deleted."""
    found = []
    for path in paths:
        with suppress(FileNotFoundError):
            found.append(os.path.abspath(path))
    return found


def interpreter() -> str:
    """Find this environment's Python. Under uWSGI, `sys.executable` is another program."""
    if not getattr(sys, "frozen", False):
        name = f"python{sys.version_info.major}.{sys.version_info.minor}"
        for path in sys.executable or "", os.path.join(sys.prefix, "bin", name):
            is_python = os.path.basename(path).lower().startswith(("python", "pypy"))
            if is_python and os.access(path, os.X_OK):
                return path
    from folkmoot.core.errors import ConfigError

    raise ConfigError(
        f"shared:// cannot start its server, because {sys.executable!r} is not a Python "
        f"interpreter that uid {os.geteuid()} can run: start `folkmoot server --data-dir DIR` first"
    )
