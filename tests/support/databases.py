"""Real database servers in temporary directories. A test is skipped if its server is missing."""

import os
import shutil
import signal
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path

import pytest
from sqlalchemy import NullPool, create_engine, make_url
from sqlalchemy.exc import OperationalError

from folkmoot.cli.local.processes import free_ports
from tests.support.polling import wait_until


class Database:
    """A server that can be stopped, and started again with the same port and data."""

    def __init__(self, url, launch, stop_signal):
        self.url, self._launch, self._stop_signal = url, launch, stop_signal
        self._process = None

    def start(self):
        self._process = self._launch()
        wait_until(self._accepts_connections, timeout_s=120, interval_s=0.1)

    def stop(self):
        if self._process is not None:
            self._process.send_signal(self._stop_signal)
            self._process.wait()

    def _accepts_connections(self):
        assert self._process.poll() is None, "the server has ended"
        try:
            create_engine(self.url, poolclass=NullPool).connect().close()
        except OperationalError:
            return False
        return True


def postgresql():
    return _serving(
        "postgresql+psycopg://me@127.0.0.1:{port}/postgres",
        "initdb --no-sync --auth=trust --username=me --encoding=UTF8 --no-locale {data}",
        "postgres -F -D {data} -k {data} -h 127.0.0.1 -p {port}",
        signal.SIGINT,  # SIGTERM would wait for the clients to disconnect
    )


def mariadb():
    return _serving(
        "mysql+pymysql://me@127.0.0.1:{port}/test",
        "mariadb-install-db --no-defaults --force --datadir={data}",
        "mariadbd --no-defaults --datadir={data} --socket={data}/socket --skip-grant-tables "
        "--bind-address=127.0.0.1 --port={port} --innodb-lock-wait-timeout=10 "
        # MyISAM has no transactions, so this tests that our table selects its own engine.
        "--default-storage-engine=MyISAM",
        signal.SIGTERM,
    )


def _program(name):
    folders = [*os.get_exec_path(), "/usr/sbin", *Path("/usr/lib/postgresql").glob("*/bin")]
    found = shutil.which(name, path=os.pathsep.join(map(str, folders)))
    return found or pytest.skip(f"{name} is not installed: apt install postgresql mariadb-server")


@contextmanager
def _serving(url, prepare, serve, stop_signal):
    """Run a server, given two command lines in which `{data}` and `{port}` are filled in."""
    user = "nobody" if os.geteuid() == 0 else None  # the databases refuse to run as root
    with tempfile.TemporaryDirectory() as folder:
        if user:
            shutil.chown(folder, user)
        where = {"data": f"{folder}/data", "port": free_ports(1)[0]}
        lines = [line.format_map(where).split() for line in (prepare, serve)]
        first, second = ([_program(name), *arguments] for name, *arguments in lines)
        subprocess.run(first, user=user, cwd=folder, check=True)
        database = Database(
            make_url(url.format_map(where)),
            lambda: subprocess.Popen(second, user=user, cwd=folder),
            stop_signal,
        )
        try:
            database.start()
            yield database
        finally:
            database.stop()
