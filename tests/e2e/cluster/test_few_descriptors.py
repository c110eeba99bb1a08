"""Real servers that may open few files, and more clients than that."""

from __future__ import annotations

import contextlib
import socket
import subprocess
from pathlib import Path

import anyio

import folkmoot
from folkmoot.cli.local.processes import free_ports
from folkmoot.core.protocol.client_frames import PROTOCOL_VERSION, FrameType, encode
from folkmoot.core.protocol.levels import PROGRAM_LEVEL
from tests.support.cli.program import PROGRAM
from tests.support.polling import wait_until


def accepts(port: int) -> bool:
    with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), 1):
        return True
    return False


def test_idle_connections_do_not_stop_a_server(tmp_path: Path) -> None:
    """Reproduces a leader that stopped, and then the next, when 1,040 clients were connected under
    a limit of 1,024 open files: the log could not begin its next segment.
    """
    client_port, peer_port = free_ports(2)
    member = f"1=127.0.0.1:{peer_port},127.0.0.1:{client_port}"
    settings = ["--set", "storage.segment_bytes=65536", "--set", "storage.reserve_bytes=0"]
    arguments = ["--node-id", "1", "--data-dir", str(tmp_path / "data"), "--member", member]
    limited = ["sh", "-c", 'ulimit -Sn 50; ulimit -Hn 100; exec "$@"', "sh"]
    command = [*limited, *PROGRAM, "server", *arguments, *settings]
    subprocess.run([*command, "--create"], check=True)
    with contextlib.ExitStack() as idle:
        server = subprocess.Popen(command, stderr=subprocess.DEVNULL)
        idle.callback(server.wait, 20)
        idle.callback(server.terminate)
        wait_until(lambda: accepts(client_port))
        anyio.run(write_among_idle_clients, client_port, idle)
        assert server.poll() is None


async def write_among_idle_clients(port: int, idle: contextlib.ExitStack) -> None:
    async with folkmoot.open(f"folkmoot://127.0.0.1:{port}") as cluster:
        values = cluster.map("values", codec="bytes")
        await values.set("first", b"")
        connections_max = (await cluster.status())["connections_max"]
        assert 40 < connections_max < 100, "the server has raised its limit, and keeps some"
        hello = encode(FrameType.HELLO, PROTOCOL_VERSION, "client", b"", PROGRAM_LEVEL, "idle")
        for _ in range(120):
            one = idle.enter_context(socket.create_connection(("127.0.0.1", port), 5))
            one.sendall(hello)
        with anyio.fail_after(30):
            for number in range(100):
                await values.set(f"{number % 7}", b"x" * 10_000)
        assert (await cluster.status())["connections"] <= connections_max
