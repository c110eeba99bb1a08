"""Waiting for non-blocking sockets on any event loop, and waking a loop from another thread.

asyncio's default loop on Windows, the proactor, cannot report that a socket is ready. anyio would
start a thread for that, so these functions use the proactor's own operations instead.
"""

from __future__ import annotations

import asyncio
import os
import socket
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial

import anyio


async def accept(listener: socket.socket) -> socket.socket:
    """Wait for a connection."""
    if (loop := _proactor()) is not None:
        sock, _ = await loop.sock_accept(listener)
    else:
        await anyio.wait_readable(listener)
        sock, _ = listener.accept()
    sock.setblocking(False)
    return sock


async def connect(sock: socket.socket, address: tuple[str, int]) -> None:
    """Connect to an IP address."""
    if (loop := _proactor()) is not None:
        await loop.sock_connect(sock, address)
        return
    with suppress(BlockingIOError):
        sock.connect(address)
    await anyio.wait_writable(sock)
    if code := sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
        raise OSError(code, f"cannot connect to port {address[1]}")


async def receive(sock: socket.socket, size_bytes_max: int) -> bytes:
    """Wait for some bytes, or for the end of the stream. Cancelling this may lose bytes."""
    if (loop := _proactor()) is not None:
        return await loop.sock_recv(sock, size_bytes_max)
    await anyio.wait_readable(sock)
    return sock.recv(size_bytes_max)


def waker(loop: asyncio.AbstractEventLoop, callback: Callable[[], None]) -> Callable[[], object]:
    """Return a function with which any thread makes the loop run `callback`. Calls may merge."""
    if sys.platform == "linux" and hasattr(os, "eventfd"):  # a third faster than asyncio's way
        descriptor = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)

        def woken() -> None:
            os.eventfd_read(descriptor)
            callback()

        loop.add_reader(descriptor, woken)
        return partial(os.eventfd_write, descriptor, 1)
    return partial(loop.call_soon_threadsafe, callback)


def _proactor() -> asyncio.AbstractEventLoop | None:
    if sys.platform == "win32":
        with suppress(RuntimeError):  # trio is running
            task = asyncio.current_task()
            if task is not None and isinstance(task.get_loop(), asyncio.ProactorEventLoop):
                return task.get_loop()
    return None
