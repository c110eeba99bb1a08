"""Launching a background server, in the client's process. `boot.py` is the other side."""

from __future__ import annotations

import json
import os
import posix  # gevent's versions of `subprocess` and `os.waitpid` work only in the main thread
import signal
import sys
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

import anyio

from folkmoot.core.errors import ConfigError, UsageError, from_wire
from folkmoot.core.runtime import native, real_time
from folkmoot.core.state.machine import Machine, Registry
from folkmoot.shared import boot
from folkmoot.shared.layout import Layout

_PROGRAM = (
    "import os;os.setsid();"  # not every build of Python has posix_spawn(setsid=True)
    f"import json,sys;r=json.loads(os.environ['{boot.REQUEST_VARIABLE}']);sys.path[:]=r['path'];"
    "from folkmoot.shared.boot import main;main(r)"
)
_DETACH_TIMEOUT_S = 5.0
_ATTEMPTS = 3
_OUTPUT_BYTES_MAX = 1 << 16


class Launcher:
    """Starts servers with the interpreter, import path and machines of this process."""

    def __init__(self, layout: Layout, machines: Sequence[type[Machine]], keyring: str) -> None:
        if boot.REQUEST_VARIABLE in os.environ:
            raise UsageError(
                f"shared://{layout.root} is used while the server imports a custom machine: move "
                "the machine to a module that does not use the cluster at import time"
            )
        Registry.of(machines)
        keyrings = _absolute([keyring]) if keyring else [""]
        if not keyrings:
            raise ConfigError(
                f"FOLKMOOT_STORAGE_KEYRING={keyring} is relative to a working directory that was "
                "deleted: use an absolute path"
            )
        self._layout = layout
        self._request = {
            "root": layout.root,
            "path": _absolute(sys.path),
            "machines": {
                _import_name(kind): (kind.type_name, kind.type_version) for kind in machines
            },
            "keyring": keyrings[0],
        }

    async def launch(self, mode: boot.Mode) -> bool:
        """Start a server and wait until it is ready. Return False if another was there first.

        Raises the error that kept the server from starting.
        """
        text = b""
        for _ in range(_ATTEMPTS):  # it may be killed while it starts
            output = await self._run(mode)
            match output.report:
                case ["ready"]:
                    return True
                case ["busy"]:
                    return False
                case ["failed", code, message]:
                    raise from_wire(code, message)
            text = output.data.rpartition(boot.MARKER)[0] if output.report else output.data
        raise ConfigError(
            f"the server for {self._layout.root} exited while starting with {interpreter()}: "
            f"{text.decode(errors='replace').strip()[-1000:] or 'it printed nothing'}. To "
            f"investigate, run `folkmoot server --data-dir {self._layout.root}`"
        )

    async def _run(self, mode: boot.Mode) -> _Output:
        reader, writer = os.pipe()
        try:
            try:
                pid = self._spawn(mode, writer)
            finally:
                os.close(writer)
            with suppress(RuntimeError):  # no thread can start while the interpreter exits
                native.new_thread(partial(_reap, pid), "folkmoot-reaper").start()
            output = _Output(reader)
            # Until the server holds STARTING, a closing client could not know to wait for it.
            with real_time.move_on_after(_DETACH_TIMEOUT_S, shield=True):
                while not output.report and await output.read():
                    pass
            self._layout.spawn.release()
            while output.report in ([], ["starting"]) and await output.read():
                pass
            return output
        finally:
            os.close(reader)

    def _spawn(self, mode: boot.Mode, output: int) -> int:
        python = interpreter()
        variables = {
            **os.environ,
            boot.REQUEST_VARIABLE: json.dumps({**self._request, "mode": mode}),
        }
        if path := variables.get("PYTHONPATH"):  # Python cannot start if it fails to resolve these
            variables["PYTHONPATH"] = os.pathsep.join(_absolute(path.split(os.pathsep)))
        return posix.posix_spawn(
            python,
            [python, "-P", "-c", _PROGRAM, "folkmoot-shared-server", self._layout.root],
            variables,
            file_actions=[
                (os.POSIX_SPAWN_DUP2, output, 1),
                (os.POSIX_SPAWN_DUP2, output, 2),
                (os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0),
            ],
            setsigmask=(),
            setsigdef=(signal.SIGTERM, signal.SIGCHLD),
        )


class _Output:
    """What a starting server has printed, and the last report in it."""

    def __init__(self, descriptor: int) -> None:
        self.data = b""
        self.report: list[str] = []
        self._descriptor = descriptor

    async def read(self) -> bool:
        await anyio.wait_readable(self._descriptor)
        data = os.read(self._descriptor, _OUTPUT_BYTES_MAX)
        self.data = self.data[-_OUTPUT_BYTES_MAX:] + data
        _, marker, line = self.data.rpartition(boot.MARKER)
        if marker and line.endswith(b"\n"):
            self.report = json.loads(line.splitlines()[0])
        return bool(data)


def _reap(pid: int) -> None:
    """Wait for the spawned process, and then for the server if this process has adopted it.

    The server is an orphan in the process group `pid`. Only PID 1 and subreapers adopt orphans;
    in any other process the second wait fails at once.
    """
    for target in pid, -pid:
        with suppress(ChildProcessError):  # the application may reap all children, as gunicorn does
            posix.waitpid(target, 0)


def _absolute(paths: Iterable[str]) -> list[str]:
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
        for path in Path(sys.executable or ""), Path(sys.prefix, "bin", name):
            if path.name.lower().startswith(("python", "pypy")) and os.access(path, os.X_OK):
                return str(path)
    raise ConfigError(
        f"shared:// cannot start its server, because {sys.executable!r} is not a Python "
        f"interpreter that uid {os.geteuid()} can run: start `folkmoot server --data-dir DIR` first"
    )


def _import_name(kind: type[Machine]) -> str:
    name = f"{kind.__module__}:{kind.__qualname__}"
    if kind.__module__ in ("__main__", "__mp_main__") or "<locals>" in name:
        raise UsageError(
            f"the shared:// server cannot import the machine {name}: define it at the top level "
            "of a module other than the main script"
        )
    return name
