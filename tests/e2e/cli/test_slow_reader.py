"""A command whose output is not read keeps its session, loses nothing, and can still be ended."""

import os
import select
import signal
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager

import pytest

import folkmoot.sync
from tests.support.cli.runner import cli
from tests.support.polling import wait_until

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="select() needs a POSIX pipe")

COUNT, VALUE = 300, "x" * 5000
STREAMS = {
    "watch m --since 0 --count 300": COUNT,
    "sub t --since 0 --count 300": COUNT,
    "items m": COUNT,
    "export m": COUNT + 3,
    "export m -o /dev/stdout": COUNT + 4,
    "ids i next 50000": 50_000,
}


@pytest.fixture(scope="module")
def cluster(url):
    with folkmoot.sync.open(url) as cluster:
        values, topic = cluster.map("m", history=COUNT, history_bytes=1 << 22), cluster.topic("t")
        for number in range(COUNT):
            values.set(f"{number:03}".ljust(500, "k"), VALUE)
            topic.publish(VALUE)
        yield cluster


@contextmanager
def stalled(url, line):
    """Run a command until its pipe is full."""
    reading, writing = os.pipe()
    command = [sys.executable, "-m", "folkmoot", "--url", url, *line.split()]
    environment = os.environ | {"FOLKMOOT_CLIENT_SESSION_TIMEOUT_S": "2"}
    with (
        open(reading, "rb") as output,
        subprocess.Popen(command, stdout=writing, stderr=subprocess.PIPE, env=environment) as child,
    ):
        try:
            with open(writing, "wb") as pipe:
                wait_until(
                    lambda: child.poll() is not None or not select.select([], [pipe], [], 0)[1]
                )
            assert child.poll() is None, child.stderr.read()
            yield child, output
        finally:
            child.kill()


@pytest.mark.rotating
def test_a_slow_reader_costs_no_session_and_no_output(url, cluster):
    with ExitStack() as stack:
        commands = {line: stack.enter_context(stalled(url, line)) for line in [*STREAMS, "keys m"]}
        time.sleep(2.5)  # longer than the sessions' timeout
        # A stream that buffered all its output would have ended its session, as `keys` has.
        wait_until(lambda: len(cli("status --sessions", url=url).rows) == len(STREAMS) + 1)
        for line, (child, output) in commands.items():
            assert len(output.readlines()) == STREAMS.get(line, COUNT), line
            assert child.wait(30) == 0
            assert b"was lost" not in child.stderr.read()


@pytest.mark.parametrize("line", ["items m", "keys m"])
@pytest.mark.parametrize("ending", ["SIGINT", "SIGPIPE"])
def test_ctrl_c_or_a_closed_pipe_ends_a_stalled_command(url, cluster, line, ending):
    with stalled(url, line) as (child, output):
        if ending == "SIGINT":
            child.send_signal(signal.SIGINT)
        else:
            output.close()
        number = signal.Signals[ending]
        assert child.wait(30) in (128 + number, -number)
        assert b"Traceback" not in child.stderr.read()
