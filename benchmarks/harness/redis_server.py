"""Private Redis servers, with each kind of persistence that Folkmoot is compared with."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from benchmarks.harness.systems import wait_for

SYNCED, UNSYNCED, DEFAULT = "redis-synced", "redis-unsynced", "redis-default"
PERSISTENCE = {
    # Like a write to a map on `shared://`, a command is on disk before the reply.
    SYNCED: ["--appendonly", "yes", "--appendfsync", "always"],
    # Like a lock on `shared://`, a command survives a killed server but not a power failure.
    UNSYNCED: ["--appendonly", "yes", "--appendfsync", "no"],
    DEFAULT: [],
}


def servers_of(system: str) -> tuple[str, str]:
    """Return the kinds of server that keep a system's locks and its data.

    `appendfsync` applies to a whole server, so it takes two to sync data but not locks.
    """
    return (system, system) if system in PERSISTENCE else (UNSYNCED, SYNCED)


def socket_path(folder: str | Path, kind: str) -> str:
    return f"{folder}/{kind}/socket"


def prepare(folder: str | Path, kind: str) -> list[str]:
    """Create a server's directory, and return the command that starts it."""
    Path(folder, kind).mkdir()
    listen = ["--port", "0", "--unixsocket", socket_path(folder, kind)]
    return ["redis-server", *listen, "--dir", f"{folder}/{kind}", *PERSISTENCE[kind]]


def connect(folder: str | Path, kind: str) -> Any:
    import redis

    return redis.Redis(unix_socket_path=socket_path(folder, kind))


@contextmanager
def running(folder: str, kind: str) -> Iterator[Any]:
    """Run a server, and yield a client of it."""
    with subprocess.Popen(prepare(folder, kind), stdout=subprocess.DEVNULL) as server:
        try:
            with connect(folder, kind) as client:
                wait_for(client.ping, "redis-server")
                yield client
        finally:
            server.kill()  # a clean stop would save the data first
