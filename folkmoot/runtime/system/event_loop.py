"""Waiting for non-blocking sockets on any event loop, and waking a loop from another thread.

asyncio's default loop on Windows, the proactor, cannot report that a socket is ready. anyio would
start a thread for that, so these functions use the proactor's own operations instead.
"""

from __future__ import annotations

import asyncio
import errno
import os
import socket
import sys
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial

import anyio
from anyio.abc import SocketStream


async def accept(listener: socket.socket) -> socket.socket:
    """Wait for a connection. If this is cancelled, it leaves no socket open.

    The `sock_accept()` of asyncio's selector loop, which anyio's listeners also use, can accept a
    connection after it was cancelled. It then logs a traceback and leaks the socket.
    """
    while True:
        with suppress(BlockingIOError):  # the connection was reset before it was accepted
            if (loop := _proactor()) is not None:
                sock, _ = await loop.sock_accept(listener)
            else:
                await anyio.wait_readable(listener)
                sock, _ = listener.accept()
            sock.setblocking(False)
            return sock


async def accept_stream(listener: socket.socket) -> SocketStream:
    """Wait for a TCP connection, like `accept()`, and return it as a stream."""
    sock = await accept(listener)
    with ExitStack() as on_failure, anyio.CancelScope(shield=True):
        on_failure.callback(sock.close)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        try:
            stream = await SocketStream.from_socket(sock)
        except ValueError as error:  # the socket is no longer connected
            raise ConnectionResetError(errno.ECONNRESET, os.strerror(errno.ECONNRESET)) from error
        on_failure.pop_all()
    return stream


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
    """Return a function that any thread can call to make the loop run `callback`.

    Several calls in quick succession may run `callback` only once.
    """
    # An eventfd is about a third faster than `call_soon_threadsafe`.
    if sys.platform == "linux" and hasattr(os, "eventfd"):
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
