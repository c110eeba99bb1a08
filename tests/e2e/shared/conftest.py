import os
import signal
import sys
from contextlib import suppress

import pytest

from tests.support.polling import wait_until
from tests.support.shared import Shared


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
