"""A private PostgreSQL server with default settings, for its advisory locks and writes."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from benchmarks.harness.systems import wait_for


def program(name: str) -> str | None:
    """Find a server program. Debian installs them outside `PATH`."""
    folders = sorted(map(str, Path("/usr/lib/postgresql").glob("*/bin")), reverse=True)
    return shutil.which(name, path=os.pathsep.join([*folders, *os.get_exec_path()]))


@contextmanager
def _server() -> Iterator[str]:
    """Run a server, and yield the directory of its Unix socket."""
    user = "nobody" if os.geteuid() == 0 else None  # PostgreSQL refuses to run as root
    with tempfile.TemporaryDirectory(prefix="folkmoot-bench-") as folder:
        if user:
            shutil.chown(folder, user)
        create = [str(program("initdb")), "--no-sync", "--auth=trust", "--username=bench", folder]
        subprocess.run(create, user=user, cwd=folder, stdout=subprocess.DEVNULL, check=True)
        serve = [str(program("postgres")), "-D", folder, "-k", folder, "-h", ""]
        with subprocess.Popen([*serve, "--log-min-messages=panic"], user=user, cwd=folder) as child:
            try:
                yield folder
            finally:
                child.send_signal(signal.SIGINT)


@contextmanager
def calls(record: object) -> Iterator[dict[str, Callable[[], object]]]:
    """Yield calls that take and release a session-level advisory lock, and commit a record."""
    import psycopg

    with _server() as folder:
        address = f"host='{folder}' user=bench dbname=postgres"
        with wait_for(lambda: psycopg.connect(address, autocommit=True), "postgres") as connection:
            cursor = connection.cursor()

            def hold() -> None:
                cursor.execute("SELECT pg_advisory_lock(%s)", [1])
                cursor.execute("SELECT pg_advisory_unlock(%s)", [1])

            cursor.execute("CREATE TABLE users (key text PRIMARY KEY, value text)")
            upsert = (
                "INSERT INTO users VALUES (%s, %s) "
                "ON CONFLICT (key) DO UPDATE SET value = excluded.value"
            )
            yield {
                "mutex": hold,
                "set": lambda: cursor.execute(upsert, ["key", json.dumps(record)]),
            }
