"""`up`, `server`, `status` and `leader` with real server processes."""

import contextlib
import json
import os
import resource
import shutil
import signal
import socket
import subprocess
import termios
import tomllib
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from typing import Any

import anyio
import attrs
import pytest

import folkmoot
from folkmoot.cli.common.exits import ExitCode
from folkmoot.cli.local.processes import free_ports, plan, write_layout
from folkmoot.core.protocol.client_frames import PROTOCOL_VERSION, FrameType, encode
from folkmoot.core.protocol.levels import PROGRAM_LEVEL
from folkmoot.transport.refusal_log import LINES_MAX
from tests.support.cli.program import PROGRAM, run
from tests.support.polling import wait_until
from tests.support.processes import is_running


@attrs.define
class Up:
    """A running `folkmoot up --json`."""

    process: subprocess.Popen[str]
    ready: dict[str, Any]

    @property
    def url(self) -> str:
        return str(self.ready["url"])

    @property
    def pids(self) -> list[int]:
        return [int(pid) for pid in self.ready["pids"].values()]

    def status(self) -> dict[str, Any]:
        found: dict[str, Any] = json.loads(run("status", "--json", "--url", self.url).stdout)
        return found

    def stop(self, number: signal.Signals = signal.SIGTERM) -> str:
        self.process.send_signal(number)
        return self.process.communicate(timeout=30)[0]


@contextlib.contextmanager
def up(*arguments: str) -> Iterator[Up]:
    process = subprocess.Popen(
        [*PROGRAM, "up", "--json", "--port", "0", *arguments], stdout=subprocess.PIPE, text=True
    )
    try:
        assert process.stdout is not None
        line = process.stdout.readline()
        assert line, f"up ended with {process.wait()}"
        yield Up(process, json.loads(line))
    finally:
        process.terminate()
        process.communicate(timeout=30)


def test_up_serves_and_ends_all_that_it_started() -> None:
    with up() as found:
        assert all(is_running(pid) for pid in found.pids)
        status = found.status()
        assert status["health"] == "healthy"
        assert [member["node_id"] for member in status["members"]] == [1, 2, 3]
        directory = Path(found.ready["directory"])
        assert directory.exists()
        found.stop()
        assert found.process.returncode == 0
        assert not any(is_running(pid) for pid in found.pids)
        assert not directory.exists(), "it was a temporary one"


@pytest.mark.rotating
def test_a_killed_leader_is_told_and_another_leads() -> None:
    with up() as found:
        leader = found.status()["leader"]
        os.kill(int(found.ready["pids"][str(leader)]), signal.SIGKILL)

        def another() -> bool:
            status = found.status()
            return status["leader"] not in (None, leader) and status["health"] == "degraded"

        wait_until(another)
        down = found.status()["members"][leader - 1]
        assert (down["role"], down["trouble"]) == ("down", "Connection refused")
        events = [json.loads(line) for line in found.stop(signal.SIGINT).splitlines()]
        assert any(f"server {leader} was ended by SIGKILL" in event["event"] for event in events)


@pytest.mark.rotating
def test_up_stays_while_a_server_serves_that_was_started_again_by_hand(tmp_path: Path) -> None:
    data = tmp_path / "data"
    with up("--nodes", "2", "--data", str(data)) as found:
        first, second = found.pids
        os.kill(first, signal.SIGKILL)
        again = subprocess.Popen([*PROGRAM, "server", "--config", str(data / "node-1.toml")])
        try:
            wait_until(lambda: found.status()["health"] == "healthy")
            os.kill(second, signal.SIGKILL)
            with pytest.raises(subprocess.TimeoutExpired):
                found.process.wait(2)
        finally:
            again.kill()
            again.wait()
        assert found.process.wait(20) == ExitCode.UNAVAILABLE


def test_servers_do_not_outlive_an_up_that_is_killed() -> None:
    with up("--nodes", "1") as found:
        found.process.kill()
        wait_until(lambda: not any(is_running(pid) for pid in found.pids))
        shutil.rmtree(found.ready["directory"])


@pytest.mark.rotating
def test_data_is_kept_and_taken_up_again(tmp_path: Path) -> None:
    data = tmp_path / "data"
    with up("--nodes", "1", "--data", str(data)) as found:
        first = found.status()
    with up("--data", str(data)) as found:
        again = found.status()
        assert again["cluster_id"] == first["cluster_id"]
        assert again["term"] > first["term"]
    refused = run("up", "--nodes", "3", "--data", str(data))
    assert refused.returncode == ExitCode.USAGE
    assert f"{data} holds a cluster of 1 nodes" in refused.stderr


MACHINE = """
import folkmoot

class Total(folkmoot.Machine):
    type_name = "total"
    total = 0

    @folkmoot.command
    def add(self, context: folkmoot.Context, number: int) -> int:
        self.total += number
        return self.total

    def snapshot(self) -> int:
        return self.total

    def restore(self, data: int) -> None:
        self.total = data
"""


def test_up_serves_a_machine_that_lies_in_the_current_folder(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "totals.py").write_text(MACHINE)
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    total = import_module("totals").Total

    async def add(url: str) -> Any:
        async with folkmoot.open(url) as cluster:
            return await cluster.resource(total, "t").command("add", 3)

    with up("--nodes", "1", "--machine", "totals:Total") as found:
        assert anyio.run(add, found.url) == 3
    refused = run("up", "--machine", "totals:Sum")
    assert refused.returncode == ExitCode.USAGE
    assert "totals has no class 'Sum'" in refused.stderr


@pytest.mark.rotating
def test_leadership_moves_on_request() -> None:
    with up() as found:
        before = found.status()["leader"]
        wanted = next(node for node in (1, 2, 3) if node != before)
        moved = run("leader", "transfer", str(wanted), "--json", "--url", found.url)
        assert (moved.returncode, json.loads(moved.stdout)["leader"]) == (0, wanted)
        shown = run("leader", "show", "--url", found.url)
        assert shown.stdout.split("\t")[0] == str(wanted)
        nobody = run("leader", "transfer", "9", "--url", found.url)
        assert (nobody.returncode, nobody.stderr) == (
            ExitCode.USAGE,
            "folkmoot: there is no member 9: members are [1, 2, 3]\n",
        )


def test_status_names_the_address_that_refused_the_connection() -> None:
    address = f"127.0.0.1:{free_ports(1)[0]}"
    done = run("status", "--url", f"folkmoot://{address}")
    assert done.returncode == ExitCode.UNAVAILABLE
    assert f"no server answers: {address}: Connection refused" in done.stderr


def test_status_names_the_address_that_does_not_answer() -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        address = f"127.0.0.1:{other.getsockname()[1]}"
        done = run("status", "--url", f"folkmoot://{address}", "--timeout", "0.3")
    assert done.returncode == ExitCode.UNAVAILABLE
    assert f"{address} did not answer within 0.3 s" in done.stderr


def layout(directory: Path, nodes: int = 1) -> Path:
    members = plan(nodes, 0)
    write_layout(directory, members)
    if nodes == 1:
        assert run("server", f"--config={directory}/node-1.toml", "--create").returncode == 0
    return directory / "node-1.toml"


@contextlib.contextmanager
def server(config: Path, *arguments: str) -> Iterator[subprocess.Popen[str]]:
    process = subprocess.Popen(
        [*PROGRAM, "server", "--config", str(config), *arguments], stderr=subprocess.PIPE, text=True
    )
    try:
        assert process.stderr is not None
        wait_until(lambda: "data in" in process.stderr.readline())  # type: ignore[union-attr]
        yield process
    finally:
        process.terminate()
        process.communicate(timeout=30)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_a_server_stops_gracefully_on_a_signal(tmp_path: Path, number: signal.Signals) -> None:
    with server(layout(tmp_path)) as process:
        process.send_signal(number)
        _, log = process.communicate(timeout=30)
    assert process.returncode == 0
    assert f"{number.name}: stopping" in log
    assert log.splitlines()[-1].endswith("stopped")


def test_a_second_signal_stops_a_server_at_once_and_is_logged(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    buffering = (
        "from logging.handlers import MemoryHandler as M; logging.getLogger('folkmoot.server')"
        f".addHandler(M(999, target=logging.FileHandler({str(tmp_path / 'own.log')!r})))"
    )
    slow = "import time; os.write = lambda n, b, w=os.write: n == 2 and time.sleep(0.1) or w(n, b)"
    machine = with_machine(tmp_path, monkeypatch, f"{buffering}; {slow}")
    with server(layout(tmp_path), machine) as process:
        wait_until(lambda: "leading" in process.stderr.readline())  # type: ignore[union-attr]
        for number in (signal.SIGSTOP, signal.SIGHUP, signal.SIGTERM, signal.SIGCONT):
            process.send_signal(number)
        _, log = process.communicate(timeout=30)
    assert "again: stopping at once" in log
    assert "again: stopping at once" in (tmp_path / "own.log").read_text()


def test_a_second_signal_does_not_lose_what_was_printed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    prints = "os.dup2(2, 1); h = logging.Handler(); h.flush = lambda: print('last words')"
    slow = "import time; os.write = lambda n, b, w=os.write: n == 1 and time.sleep(0.1) or w(n, b)"
    machine = with_machine(tmp_path, monkeypatch, f"{prints}; {slow}")
    with server(layout(tmp_path), machine) as process:
        wait_until(lambda: "leading" in process.stderr.readline())  # type: ignore[union-attr]
        for number in (signal.SIGSTOP, signal.SIGHUP, signal.SIGTERM, signal.SIGCONT):
            process.send_signal(number)
        assert "last words" in process.communicate(timeout=30)[1]


def knock(config: Path, role: str) -> None:
    """Say HELLO at the members' port, and wait for the refusal."""
    (member,) = tomllib.loads(config.read_text())["members"]
    host, _, port = member["peer_address"].rpartition(":")
    with socket.create_connection((host, int(port)), timeout=10) as stranger:
        stranger.sendall(encode(FrameType.HELLO, PROTOCOL_VERSION, role, b"", PROGRAM_LEVEL, ""))
        assert stranger.recv(100)


def with_machine(folder: Path, monkeypatch: pytest.MonkeyPatch, at_import: str) -> str:
    """Return the option for a machine whose module runs this line."""
    (folder / "app.py").write_text(
        f"import logging, os\n{at_import}\n"
        "from folkmoot.primitives.data.counter_machine import CounterMachine\n"
        "class Mine(CounterMachine): type_name = 'app.mine'\n"
    )
    monkeypatch.setenv("PYTHONPATH", str(folder), prepend=os.pathsep)
    return "--machine=app:Mine"


def fill_stderr(process: subprocess.Popen[str]) -> None:
    pipe = os.open(f"/proc/{process.pid}/fd/2", os.O_WRONLY | os.O_NONBLOCK)
    with contextlib.suppress(BlockingIOError), open(pipe, "wb", buffering=0):
        while os.write(pipe, b"\n"):
            pass


AT_IMPORT = {
    "nothing": "",
    "logging": "import faulthandler; faulthandler.enable(); logging.basicConfig(level='INFO')",
    "a class": "logging.basicConfig(level='INFO', "
    "handlers=[type('H', (logging.StreamHandler,), {})()])",
    "a thread": "import queue, logging.handlers as h; q = queue.Queue(); "
    "h.QueueListener(q, logging.StreamHandler()).start(); "
    "logging.basicConfig(level='INFO', handlers=[h.QueueHandler(q)])",
    "reopened": "import sys; sys.stderr = open(2, 'w', 1)",
    "detached": "import io, sys; sys.stderr = io.TextIOWrapper(sys.stderr.detach())",
    "the original": "import sys; logging.basicConfig(level='INFO', stream=sys.__stderr__)",
    "by its path": "logging.basicConfig(level='INFO', filename='/dev/stderr')",
    "print to a full disk": "import sys; os.dup2(os.open('/dev/full', os.O_WRONLY), 1); "
    "sys.stdout = open(1, 'w', 1); h = logging.Handler(); h.emit = print; "
    "logging.getLogger('folkmoot').addHandler(h)",
    "print": "import os; os.dup2(2, 1); h = logging.Handler(); "
    "h.emit = lambda one: print(one, flush=True); logging.getLogger('folkmoot').addHandler(h)",
}


@pytest.mark.parametrize("at_import", AT_IMPORT.values(), ids=list(AT_IMPORT))
@pytest.mark.rotating
def test_a_server_goes_on_while_nobody_reads_its_log(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, at_import: str
) -> None:
    config = layout(tmp_path)
    with server(config, with_machine(tmp_path, monkeypatch, at_import)) as process:
        fill_stderr(process)
        for role in ("one", "another"):
            knock(config, role)
        process.terminate()
        assert process.wait(30) == 0


def test_closed_output_does_not_go_into_the_next_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    opens = f"os.open('{tmp_path}/file', os.O_CREAT | os.O_WRONLY); print('x'); raise SystemExit"
    options = [f"--config={layout(tmp_path)}", with_machine(tmp_path, monkeypatch, opens)]
    subprocess.run(["sh", "-c", 'exec "$@" >&-', "sh", *PROGRAM, "server", *options], check=False)
    assert (tmp_path / "file").read_text() == ""


def test_a_server_goes_on_after_ctrl_s(tmp_path: Path) -> None:
    config, (near, far) = layout(tmp_path), os.openpty()
    command = [*PROGRAM, "server", "--config", str(config)]
    with open(near) as screen, open(far), subprocess.Popen(command, stderr=far) as process:
        try:
            wait_until(lambda: "data in" in screen.readline())
            termios.tcflow(far, termios.TCOOFF)
            for role in ("one", "another"):
                knock(config, role)
            termios.tcflow(far, termios.TCOON)
            wait_until(lambda: "role 'another'" in screen.readline())
        finally:
            process.kill()


def test_a_second_signal_does_not_wait_for_a_handler_that_hangs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    hangs = "import threading; h = logging.Handler(); h.flush = threading.Event().wait"
    with server(layout(tmp_path), with_machine(tmp_path, monkeypatch, hangs)) as process:
        wait_until(lambda: "leading" in process.stderr.readline())  # type: ignore[union-attr]
        for number in (signal.SIGSTOP, signal.SIGHUP, signal.SIGTERM, signal.SIGCONT):
            process.send_signal(number)
        try:
            assert process.wait(20) > 128
        finally:
            process.kill()


@pytest.mark.rotating
def test_a_server_that_fails_exits_while_nobody_reads_its_log(tmp_path: Path) -> None:
    config = layout(tmp_path)
    with server(config) as process:
        fill_stderr(process)
        resource.prlimit(process.pid, resource.RLIMIT_FSIZE, (1, 1))
        run("set", "map", "key", "value", f"--config={config}", "--timeout=3")
        assert process.wait(30) == ExitCode.STORAGE


def test_lines_wait_for_a_pipe_that_does_not_block(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = layout(tmp_path)
    with server(
        config, with_machine(tmp_path, monkeypatch, "os.set_blocking(2, False)")
    ) as process:
        fill_stderr(process)
        for role in ("one", "another"):
            knock(config, role)
        process.terminate()
        assert "role 'one'" in process.communicate(timeout=30)[1]


def test_strangers_cannot_flood_the_log(tmp_path: Path) -> None:
    config = layout(tmp_path)
    with server(config) as process:
        for number in range(2 * LINES_MAX):
            knock(config, f"{number}{'x' * 10_000}")
        process.terminate()
        _, log = process.communicate(timeout=30)
    assert log.count("closing the link from") == LINES_MAX
    assert len(log) < 50_000


def test_two_servers_cannot_have_one_directory(tmp_path: Path) -> None:
    config = layout(tmp_path)
    with server(config) as first:
        second = run("server", "--config", str(config))
    assert second.returncode == ExitCode.CANNOT_START, second.stderr
    assert str(first.pid) in second.stderr, "it says who holds it"
    assert "Traceback" not in second.stderr


@pytest.mark.rotating
def test_damaged_data_is_told_with_file_and_offset(tmp_path: Path) -> None:
    config = layout(tmp_path)
    for _ in range(2):  # a second start, so that a later entry follows the one that is damaged
        with server(config) as first:
            wait_until(lambda: "leading" in first.stderr.readline())  # type: ignore[union-attr]
    segment = min((tmp_path / "node-1").rglob("*.seg"))
    data = bytearray(segment.read_bytes())
    used = len(data.rstrip(b"\0"))
    data[used // 2] ^= 1
    segment.write_bytes(data)
    done = run("server", "--config", str(config))
    assert done.returncode == ExitCode.STORAGE, done.stderr
    assert segment.name in done.stderr
    assert "Traceback" not in done.stderr


def test_an_address_in_use_is_told(tmp_path: Path) -> None:
    config = layout(tmp_path)
    with server(config):
        text = config.read_text().replace('"node-1"', '"other"')
        other = tmp_path / "other.toml"
        other.write_text(text)
        second = run("server", "--config", str(other), "--create")
    assert second.returncode == ExitCode.CANNOT_START, second.stderr
    assert "Address already in use" in second.stderr
    assert "Traceback" not in second.stderr


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        ([], "no members"),
        (["--member", "1=127.0.0.1:1,127.0.0.1:2"], "no data_dir"),
        (["--member", "1=127.0.0.1:1"], "write NODE_ID=HOST:PEER_PORT,HOST:CLIENT_PORT"),
        (["--config", "missing.toml"], "missing.toml: No such file or directory"),
    ],
)
def test_a_server_that_lacks_something_says_what(arguments: list[str], said: str) -> None:
    done = run("server", *arguments)
    assert done.returncode == ExitCode.USAGE
    assert said in done.stderr
    assert "Traceback" not in done.stderr


def test_a_port_in_use_stops_up_before_anything_is_started() -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = other.getsockname()[1]
        done = run("up", "--port", str(min(port, 65_000)))
    if port <= 65_000:
        assert done.returncode == ExitCode.USAGE
        assert f"port {port} on 127.0.0.1 cannot be used" in done.stderr


def test_a_port_in_use_leaves_no_cluster_behind_that_wants_it(tmp_path: Path) -> None:
    """`up --data` kept the port that was taken, and refused each other one from then on."""
    data, port = tmp_path / "data", plan(1, 0)[0].client_address.rpartition(":")[2]
    with socket.create_server(("127.0.0.1", int(port))):
        done = run("up", "--nodes", "1", "--port", port, "--data", str(data))
        assert "choose other ports with --port" in done.stderr
        assert not data.exists()
        write_layout(data, plan(1, int(port)))
        done = run("up", "--data", str(data))
    assert done.returncode == ExitCode.USAGE
    assert f"{data} keeps its ports and may already be running; stop the process" in done.stderr


def test_a_machine_of_ones_own_is_loaded_or_refused_by_name(tmp_path: Path) -> None:
    def start(machine: str) -> subprocess.CompletedProcess[str]:
        ports = free_ports(2)
        member = f"1=127.0.0.1:{ports[0]},127.0.0.1:{ports[1]}"
        return run(
            *("server", "--node-id", "1", "--data-dir", str(tmp_path / "data")),
            *("--member", member, "--machine", machine, "--create"),
        )

    for machine, why in (
        ("no.such.module:Thing", "no.such.module"),
        ("folkmoot.core.state.machine:Thing", "Thing"),
        ("folkmoot.core.types:NodeId", "is not a folkmoot.Machine"),
        ("nonsense", "package.module:Class"),
    ):
        ended = start(machine)
        assert ended.returncode == ExitCode.USAGE
        assert why in ended.stderr
        assert "Traceback" not in ended.stderr
