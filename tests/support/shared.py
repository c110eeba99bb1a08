"""A `shared://` directory, and the processes that use it."""

import os
import subprocess
import sys

import folkmoot.sync
from folkmoot.cli.local.processes import free_ports
from folkmoot.shared.layout import Layout
from tests import ROOT
from tests.support.polling import wait_until


class Shared:
    """A directory that does not exist yet, and the processes that use it."""

    def __init__(self, path):
        self.path, self.url, self.layout = path, f"shared://{path}", Layout(str(path))
        self.children = []

    def open(self, **options):
        config = folkmoot.ClientConfig(session_timeout_s=60, operation_timeout_s=40)
        return folkmoot.sync.open(self.url, config=config, **options)

    def start(self, *arguments, stderr=None, **variables):
        child = subprocess.Popen(
            [sys.executable, *map(str, arguments)],
            env={**os.environ, "FOLKMOOT_URL": self.url, "PYTHONPATH": str(ROOT), **variables},
            cwd=self.path.parent,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=stderr,
            text=True,
            start_new_session=True,
        )
        self.children.append(child)
        return child

    def cli(self, *arguments, **variables):
        child = self.start("-m", "folkmoot", *arguments, stderr=subprocess.STDOUT, **variables)
        output = child.communicate(timeout=50)[0]
        return child.returncode, output

    @property
    def server_pid(self):
        return int(wait_until((self.path / "LOCK").read_text).split()[1])


def standalone(shared):
    client, peer = (f"127.0.0.1:{port}" for port in free_ports(2))
    flags = "--set", f"client_listen={client}", "--set", f"peer_listen={peer}"
    return client, ("server", "--data-dir", shared.path, *flags)


def can_lock(cluster, timeout=10):
    try:
        with cluster.lock("held").hold(timeout=timeout):
            return True
    except folkmoot.LockTimeout:
        return False
