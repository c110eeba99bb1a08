"""A command that is stopping keeps its exit code when it is signalled again."""

import shlex
import signal
import subprocess
import sys

import pytest

# Signals itself when its event loop has ended, in `atexit`, and while modules are torn down.
PROGRAM = """
import atexit, os, signal, time
from folkmoot import cli
import anyio

def again(*, kill=os.kill, pid=os.getpid(), numbers=(signal.SIGINT, signal.SIGTERM, signal.SIGHUP)):
    for number in numbers:
        kill(pid, number)

class Last:
    def __del__(self, again=again):
        again()

def run(*args, run=anyio.run, **options):
    result = run(*args, **options)
    anyio.run = run
    again()
    atexit.register({at_exit})
    return result

anyio.run, last = run, Last()
{setup}
cli.main()
"""


def stop(words, ready, at_exit="again", setup=""):
    program = PROGRAM.format(at_exit=at_exit, setup=setup)
    command = [sys.executable, "-c", program, *words]
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as child:
        try:
            assert any(ready in line for line in child.stdout)
            child.send_signal(signal.SIGTERM)
            output = child.stdout.read()
            return child.wait(), output
        finally:
            child.kill()


@pytest.mark.parametrize(
    ("line", "ready", "code"),
    [
        ("gateway --url {data} --listen 127.0.0.1:0", "gateway at", 0),
        ("server --data-dir {data}", "leading in term", 0),
        ("up --nodes 1 --port 0", "Ctrl-C stops", 0),
        ("lock x --url shared://{data} -- sh -c 'echo held; exec sleep 30'", "held", 143),
    ],
    ids=["gateway", "server", "up", "lock"],
)
@pytest.mark.rotating
def test_further_signals_do_not_change_the_exit_code(line, ready, code, tmp_path):
    found, output = stop(shlex.split(line.format(data=tmp_path / "data")), ready)
    assert found == code, output
    assert "KeyboardInterrupt" not in output


def test_a_further_signal_still_ends_an_exit_that_hangs(tmp_path):
    setup = "from folkmoot.cli.common import signals; signals.GRACE_S = 0.2"
    words = ["server", "--data-dir", tmp_path]
    _, output = stop(words, "leading in term", "lambda: (again(), time.sleep(600))", setup)
    assert "KeyboardInterrupt" in output
