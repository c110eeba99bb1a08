"""A command under a grant neither outlives its killed supervisor, nor waits for that grant."""

import os
import re
import shlex
import signal
import subprocess
import sys
import time

import pytest

from tests.support.cli.secure import PROGRAM
from tests.support.polling import wait_until
from tests.support.processes import is_running

FOLKMOOT = shlex.join(PROGRAM)
on_linux = pytest.mark.skipif(sys.platform != "linux", reason="other systems track one group")
STEP = "sh -c 'echo $$ > step; exec sleep 60'"


@pytest.mark.parametrize("kill", [os.kill, os.killpg])
@pytest.mark.parametrize(
    "step",
    [
        STEP,
        pytest.param(f"timeout 60 {STEP}", marks=on_linux),
        pytest.param('setsid -w sh -c "sleep 3; echo \\$\\$ > step; sleep 60"', marks=on_linux),
        pytest.param(f"setsid -w {STEP}", marks=on_linux),
    ],
    ids=["same group", "new group", "older session", "new session"],
)
def test_the_steps_of_a_killed_command_end(url, tmp_path, step, kill):
    # The supervisor has seen the daemon by the time that it starts a worker in a further session.
    worker = "sh -c 'echo $$ > worker; exec sleep 60'"
    (tmp_path / "serve").write_text(f"echo $$ > daemon; sleep 2.5; setsid -w {worker}; :")
    daemon = "setsid -f sh serve; until [ -s worker ]; do sleep 0.05; done"
    daemon = daemon if sys.platform == "linux" else ":"
    command = [*PROGRAM, "--url", url, "lock", tmp_path.name, "sh", "-c", f"{daemon}; {step}; :"]

    def pid_in(name):
        file = tmp_path / name
        wait_until(lambda: file.exists() and file.read_text().endswith("\n"))
        return int(file.read_text())

    with subprocess.Popen(command, cwd=tmp_path, start_new_session=True) as supervisor:
        try:
            pid = pid_in("step")
        finally:
            kill(supervisor.pid, signal.SIGKILL)
    wait_until(lambda: not is_running(pid))
    if sys.platform == "linux":
        time.sleep(0.3)  # the processes are killed one after another
        assert is_running(pid_in("daemon"))
        assert is_running(pid_in("worker"))
        os.kill(pid_in("worker"), signal.SIGKILL)


def nested(url, line):
    command = [*PROGRAM, "--url", url, *shlex.split(line.replace(" folkmoot ", f" {FOLKMOOT} "))]
    return subprocess.run(command, capture_output=True, text=True, timeout=60)


@pytest.mark.parametrize(
    "line",
    [
        "lock a folkmoot lock a true",
        "lock a folkmoot lock b folkmoot lock a true",
        "lock rw --read folkmoot lock rw --write true",
        "semaphore one folkmoot semaphore one true",
        "elect leader folkmoot elect leader true",
    ],
)
def test_a_command_that_requests_its_parents_grant_fails(url, line):
    done = nested(url, line)
    assert (done.returncode, "is not reentrant" in done.stderr) == (2, True)


def test_a_python_program_that_requests_its_parents_lock_fails(url):
    program = "import folkmoot.sync as s; s.open().lock('a').acquire()"
    done = nested(url, f"lock a {shlex.join([sys.executable, '-c', program])}")
    assert re.search("UsageError: .*'a' is not reentrant", done.stderr)


@pytest.mark.parametrize(
    ("line", "code"),
    [
        ("lock a folkmoot lock a --timeout 0.1 true", 75),
        ("semaphore two -n 2 folkmoot semaphore two true", 0),
    ],
)
def test_a_request_that_can_end_is_not_refused(url, line, code):
    assert nested(url, line).returncode == code


@on_linux
def test_a_daemon_waits_for_the_lock_of_its_starter(url):
    done = nested(url, """lock d sh -c "setsid -f folkmoot lock d echo granted; sleep 5" """)
    assert (done.returncode, done.stdout) == (0, "granted\n")
