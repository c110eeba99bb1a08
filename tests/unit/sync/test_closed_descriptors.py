"""A host that closes every descriptor of the process, as uWSGI does before it reloads."""

import pytest

from tests.support.processes import run_python

PROGRAM = """
import os, threading
import folkmoot.sync

cluster = folkmoot.sync.open("memory://")
cluster.counter("runs").add(1)
[loop] = [one for one in threading.enumerate() if one.name == "folkmoot.sync"]
os.closerange(3, 1024)
loop.join(20)
try:
    cluster.counter("runs").add(1)
except folkmoot.ClosedError:
    print("closed", flush=True)
os._exit(0)
"""


@pytest.mark.slow
def test_the_event_loop_ends_without_a_traceback():
    done = run_python("-c", PROGRAM, timeout=40)
    assert done.stdout == "closed\n"
    assert "Traceback" not in done.stderr
