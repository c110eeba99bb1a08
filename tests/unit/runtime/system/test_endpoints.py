"""Local endpoints admit only the owner. The loopback endpoint is tested on every system."""

import errno
import os
import socket
import sys
from contextlib import ExitStack
from pathlib import Path

import anyio
import pytest

from folkmoot.runtime.system import endpoint, event_loop, loopback, ownership, unix_sockets

pytestmark = pytest.mark.real_time

posix_only = pytest.mark.skipif(sys.platform == "win32", reason="needs file modes")


@pytest.fixture
def path(tmp_path):
    (folder := tmp_path / ("x" * 110)).mkdir(mode=0o700)
    return str(folder / "socket")


@pytest.fixture
def listener(path):
    with loopback.listening(path) as listener:
        yield listener


async def exchange(module, listener, path):
    async def client():
        with await module.connect(path) as sock:
            sock.sendall(b"ping")

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(client)
        with await event_loop.accept(listener.socket) as sock:
            assert await listener.admit(sock) in (0, os.getpid())
            assert await event_loop.receive(sock, 9) == b"ping"


@pytest.mark.parametrize("module", [endpoint, loopback], ids=["native", "loopback"])
async def test_the_owner_connects_after_a_stale_file_is_replaced(module, path):
    await anyio.Path(path).write_bytes(bytes(34))
    with pytest.raises(ConnectionRefusedError):
        await module.connect(path)
    with module.listening(path) as listener:
        await exchange(module, listener, path)
        assert not ownership.is_open_to_all(os.stat(path).st_mode)
    with pytest.raises(FileNotFoundError):
        await module.connect(path)


@pytest.mark.parametrize("answer", ["zeros", "reflection"])
async def test_a_client_without_the_secret_is_rejected(listener, answer):
    async def client():
        sock.sendall(bytes(36))
        reply = await event_loop.receive(sock, 64)
        sock.sendall(reply[32:] if answer == "reflection" else bytes(32))

    with socket.create_connection(listener.socket.getsockname()) as sock:
        sock.setblocking(False)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(client)
            with (
                await event_loop.accept(listener.socket) as accepted,
                pytest.raises(ConnectionError, match="does not know"),
            ):
                await listener.admit(accepted)


async def test_a_server_without_the_secret_gets_no_proof(listener, path):
    async def server():
        with await event_loop.accept(listener.socket) as sock, pytest.raises(ConnectionResetError):
            await loopback.Listener(listener.socket, bytes(32)).admit(sock)

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(server)
        with pytest.raises(ConnectionError, match="does not know"):
            await loopback.connect(path)


async def test_an_idle_connection_gives_way_to_the_owner(listener, path, monkeypatch):
    async def admit(sock):
        with sock, pytest.raises(TimeoutError):
            await listener.admit(sock)

    monkeypatch.setattr(loopback, "HANDSHAKES_MAX", 1)
    monkeypatch.setattr(loopback, "HANDSHAKE_TIMEOUT_S", 3600)
    with socket.create_connection(listener.socket.getsockname()):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(admit, await event_loop.accept(listener.socket))
            await anyio.wait_all_tasks_blocked()
            await exchange(loopback, listener, path)


async def test_the_port_in_an_unlocked_file_is_not_dialled(listener, path):
    await anyio.Path(f"{path}.copy").write_bytes(await anyio.Path(path).read_bytes())
    with pytest.raises(ConnectionRefusedError):
        await loopback.connect(f"{path}.copy")


@posix_only
async def test_another_users_file_is_not_trusted(listener, path, monkeypatch):
    monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    with pytest.raises(PermissionError, match="belongs to uid"):
        await loopback.connect(path)


@posix_only
@pytest.mark.parametrize("mode", [0o700, 0o710, 0o755], ids=oct)
def test_a_refused_chmod_is_tolerated_only_in_a_private_directory(path, monkeypatch, mode):
    def refuse(*_):
        raise OSError(errno.EINVAL, "as on virtiofs")

    Path(path).parent.chmod(mode)
    monkeypatch.setattr(os, "chmod", refuse)
    with ExitStack() as stack:
        if mode != 0o700:
            stack.enter_context(pytest.raises(OSError, match="virtiofs"))
        with unix_sockets.listening(path), unix_sockets.connect(path) as sock:
            assert sock.send(b"x") == 1
