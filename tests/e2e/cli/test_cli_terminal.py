"""Commands under a grant, typed into an interactive shell: job control and the terminal."""

import os
import select
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

pytestmark = pytest.mark.skipif(
    not (shutil.which("bash") and shutil.which("setsid")), reason="no bash"
)

FOLKMOOT = f"{shlex.quote(sys.executable)} -m folkmoot"
UNTIL_GO = "until [ -e go ]; do sleep 0.05; done"


class Shell:
    """What a user sees and types."""

    def __init__(self, terminal: int) -> None:
        self._terminal = terminal
        self._seen = ""

    def type(self, text: str) -> None:
        os.write(self._terminal, text.encode())

    def expect(self, text: str) -> None:
        end = time.monotonic() + 15
        while text not in self._seen:
            assert time.monotonic() < end, f"no {text!r} in {self._seen!r}"
            if select.select([self._terminal], [], [], 0.1)[0]:
                self._seen += os.read(self._terminal, 4096).decode()
        self._seen = self._seen.partition(text)[2]


@pytest.fixture
def shell(url: str, tmp_path: Path) -> Iterator[Shell]:
    ours, its = os.openpty()
    bash = subprocess.Popen(
        ["setsid", "--ctty", "bash", "--norc", "--noediting", "+o", "history", "-i"],
        stdin=its,
        stdout=its,
        stderr=its,
        cwd=tmp_path,
        env={**os.environ, "FOLKMOOT_URL": url, "PS1": "status $? "},
    )
    found = Shell(ours)
    try:
        found.expect("status 0")
        yield found
    finally:
        for entry in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                if os.getsid(int(entry.name)) == bash.pid:
                    os.kill(int(entry.name), signal.SIGKILL)
        bash.wait()
        os.close(ours)
        os.close(its)


@pytest.mark.parametrize("before", ["", "true |"])
def test_ctrl_z_stops_nothing(shell: Shell, tmp_path: Path, before: str) -> None:
    """Reproduces a job that ran on while the session of its lock expired."""
    shell.type(f"{before} {FOLKMOOT} lock z -- sh -c 'echo $((6*7)); {UNTIL_GO}; exit 3'\n")
    shell.expect("42\r")
    shell.type("\x1a")
    shell.expect("^Z")
    (tmp_path / "go").touch()
    shell.expect("status 3")


@pytest.mark.parametrize("asks", ["", "read a;"])
def test_a_pager_has_the_terminal_too(shell: Shell, asks: str) -> None:
    job = f"sh -c '{asks} echo begun; {UNTIL_GO}'"
    pager = "(read line; echo $((6*7)); read key </dev/tty; touch go; exit $key)"
    shell.type(f"{FOLKMOOT} lock pager{len(asks)} -- {job} | {pager}\n" + ("a\n" if asks else ""))
    shell.expect("42\r")
    shell.type("5\n")
    shell.expect("status 5")


def test_a_command_that_asks_for_a_password_gets_it(shell: Shell) -> None:
    shell.type(f"true | {FOLKMOOT} lock asks -- sh -c 'read code </dev/tty; exit $code'\n7\n")
    shell.expect("status 7")


def test_in_the_background_it_says_what_it_waits_for(shell: Shell) -> None:
    shell.type(f"{FOLKMOOT} lock behind -- sh -c 'read code; exit $code' &\n")
    shell.expect("is waiting for the terminal")
    shell.type("fg\n7\n")
    shell.expect("status 7")


@pytest.mark.parametrize(
    ("name", "before", "code"), [("a", 'trap "exit 1" INT;', 1), ("b", "read a;", 130)]
)
def test_ctrl_c_ends_a_busy_worker(shell: Shell, name: str, before: str, code: int) -> None:
    job = f"sh -c '{before} echo $((6*7)); {UNTIL_GO}'"
    shell.type(f"{FOLKMOOT} queue put {name} x; {FOLKMOOT} queue work {name} -- {job}\n\n")
    shell.expect("42\r")
    shell.type("\x03")
    shell.expect(f"status {code} ")


def test_a_command_under_two_locks_in_a_pipeline_gets_the_terminal(shell: Shell) -> None:
    job = "sh -c 'read a; echo $((a*7))'"
    shell.type(f"{FOLKMOOT} lock outer -- {FOLKMOOT} lock inner -- {job} | cat\n6\n")
    shell.expect("42\r")
    shell.expect("status 0")
