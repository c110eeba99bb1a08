"""A real server that may take little memory, and more values than fit into it."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import anyio
import pytest

import folkmoot
from folkmoot.cli.local.processes import free_ports
from folkmoot.core.errors import StorageFull
from tests.support.cli.program import PROGRAM

pytestmark = pytest.mark.skipif(
    not os.path.exists("/proc/self/statm"), reason="needs Linux's /proc"
)

ADDRESS_SPACE_MIB = 300
RESERVE_MIB = 64
VALUE = b"x" * 500_000


@contextmanager
def little_server(directory: Path, port: int) -> Iterator[None]:
    """Run a server of one in ADDRESS_SPACE_MIB; it must live until the end, and is killed then."""
    settings = {"storage.reserve_bytes": 0, "storage.memory_reserve_bytes": RESERVE_MIB << 20}
    command = [
        *("sh", "-c", f'ulimit -v {ADDRESS_SPACE_MIB << 10}; exec "$@"', "sh"),
        *(*PROGRAM, "server", "--node-id", "1", "--data-dir", str(directory)),
        *("--member", f"1=127.0.0.1:1,127.0.0.1:{port}"),
        *(f"--set={name}={value}" for name, value in settings.items()),
    ]
    # Else the C library sets 64 MiB of addresses aside for each thread.
    environment = {**os.environ, "MALLOC_ARENA_MAX": "1"}
    if not (directory / "MANIFEST").exists():
        subprocess.run([*command, "--create"], check=True, env=environment)
    server = subprocess.Popen(command, stderr=subprocess.DEVNULL, env=environment)
    try:
        yield
        assert server.poll() is None, "it lives"
    finally:
        server.kill()
        server.wait(20)


async def fill(values: folkmoot.Map[bytes], first: int) -> tuple[int, StorageFull]:
    """Write keys from `first` on; return the first one that was refused, and with what."""
    for number in range(first, first + 1000):
        try:
            await values.set(str(number), VALUE)
        except StorageFull as error:
            return number, error
    raise AssertionError("the memory took everything")


async def write_when_there_is_room(values: folkmoot.Map[bytes]) -> None:
    with anyio.fail_after(20):
        while True:
            try:
                await values.set("again", VALUE)
            except StorageFull:
                await anyio.sleep(0.1)
            else:
                return


def test_a_server_refuses_writes_before_its_memory_is_full_and_starts_again(tmp_path: Path) -> None:
    """Reproduces servers that ordinary values ended with MemoryError, and again at each start."""
    (port,) = free_ports(1)

    async def use_it_up() -> int:
        async with folkmoot.open(f"folkmoot://127.0.0.1:{port}") as cluster:
            values = cluster.map("values", codec="bytes")
            lock = cluster.lock("nightly")
            grant = await lock.acquire()
            count, error = await fill(values, 0)
            assert count > 20
            assert "bytes of memory" in str(error)
            assert (await cluster.status())["storage"]["memory_low"]
            assert await values.get("0") == VALUE
            await grant.release()
            for number in range(count // 2):
                await values.delete(str(number))
            await write_when_there_is_room(values)
            end, _ = await fill(values, count)
            assert end - count > count // 4, "what was deleted is used again"
            return end

    async def look_again(end: int) -> None:
        async with folkmoot.open(f"folkmoot://127.0.0.1:{port}") as cluster:
            values = cluster.map("values", codec="bytes")
            assert await values.get(str(end - 1)) == VALUE
            assert await values.get(str(end)) is None
            await values.delete(str(end - 1))

    with little_server(tmp_path, port):
        end = anyio.run(use_it_up)
    with little_server(tmp_path, port):
        anyio.run(look_again, end)
