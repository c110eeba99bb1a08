"""Spawning the process of a background server. `boot.py` is the other side.

The command line uses this before it imports the client, so keep imports light.
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress

from folkmoot.runtime import native
from folkmoot.runtime.system import ownership, processes
from folkmoot.shared import boot
from folkmoot.shared.executable import PROCESS_LABEL, interpreter
from folkmoot.shared.layout import Layout

_PROGRAM = (
    f"import json,os,sys;r=json.loads(os.environ['{boot.REQUEST_VARIABLE}']);"
    "sys.path[:]=r['path'];from folkmoot.shared.boot import main;main(r)"
)


def spawn(request: Mapping[str, object], standard_input: int | None = None) -> int:
    """Start a server process. Return the pipe that it reports on, which the caller must close."""
    python = interpreter()
    variables = {**os.environ, boot.REQUEST_VARIABLE: json.dumps(request)}
    # Python fails to start with relative entries if the working directory was deleted.
    if path := variables.get("PYTHONPATH"):
        variables["PYTHONPATH"] = os.pathsep.join(absolute(path.split(os.pathsep)))
    reader, writer = os.pipe()
    try:
        label = PROCESS_LABEL, str(request["root"])
        reap = processes.spawn_daemon(python, _PROGRAM, label, variables, (standard_input, writer))
    except BaseException:
        os.close(reader)
        raise
    finally:
        os.close(writer)
    with suppress(RuntimeError):  # no thread can start while the interpreter exits
        native.new_thread(reap, "folkmoot-reaper").start()
    return reader


class Preloaded:
    """A server process spawned early, so that it imports its modules while the client does too.

    It leaves the data directory alone until it is given a request, and exits if this process never
    sends one.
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
        """Send the process its start request. Like `spawn`, return the pipe that it reports on."""
        with suppress(OSError):  # if the process was killed, the launcher notices and retries
            os.write(self._requests, json.dumps({**request, "path": []}).encode() + b"\n")
        return os.dup(self._reports)

    def close(self) -> None:
        """Close the pipes and release the SPAWN lock. Idempotent.

        The process then exits, unless `start` has sent it a request.
        """
        self._cleanup.close()


_preloaded: dict[str, Preloaded] = {}


@contextmanager
def preloading(path: str) -> Iterator[None]:
    """Spawn a server process in advance, for a client that opens `path` during the block.

    This happens only if this user has shared the directory before, it has no server, and no other
    client is launching one. Errors are ignored.
    """
    with ExitStack() as stack:
        # Ignore errors here: the client reports them when it opens the directory.
        with suppress(Exception):
            layout = Layout(os.path.realpath(path))
            is_ours = ownership.is_own_directory(layout.path)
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


def absolute(paths: Iterable[str]) -> list[str]:
    """Make paths absolute. Relative ones are dropped if the working directory was deleted."""
    found = []
    for path in paths:
        with suppress(FileNotFoundError):
            found.append(os.path.abspath(path))
    return found
