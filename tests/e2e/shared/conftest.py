import os
import signal
import subprocess
import sys
import time
from contextlib import suppress

import pytest

import folkmoot.sync
from folkmoot.shared.layout import Layout
from tests import ROOT


def wait_until(condition, timeout=40):
    deadline = time.monotonic() + timeout
    while not (result := condition()):
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.02)
    return result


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


@pytest.fixture
def shared(tmp_path):
    # Too long for a socket address, and with characters that other URLs treat specially.
    name = "data, a@b%20é" if sys.platform == "win32" else "data, a@b?c%20é" + "x" * 100
    found = Shared(tmp_path / name)
    yield found
    for child in found.children:
        with child, suppress(ProcessLookupError):
            if sys.platform == "win32":
                child.kill()
            elif child.poll() is None:
                os.killpg(child.pid, signal.SIGKILL)
    wait_until(lambda: not found.layout.has_server())
