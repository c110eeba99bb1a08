"""Holds a client's receipt, which lets the server grant locks without waiting for an fsync.

A receipt is a descriptor whose file lock records the last log index that the server acknowledged.
While a client holds it, no server starts with a shorter log. See docs/internals/unsynced.md.
"""

from __future__ import annotations

import os
import socket
from contextlib import ExitStack, suppress

import anyio

from folkmoot.runtime.system import endpoint, locks, receipts
from folkmoot.shared.layout import HELD_LOCKS, Layout


class ReceiptHolder:
    """Connects one client to the server, and keeps the latest receipt.

    A receipt is a descriptor whose file lock records the last acknowledged log index.
    """

    def __init__(self, layout: Layout) -> None:
        self._layout = layout
        self._descriptor: int | None = None
        self._connecting = anyio.Lock(fast_acquire=True)
        """Serializes connection attempts, so that the file descriptor that an earlier server sent
        as a receipt cannot replace the one from a later server.
        """

    async def connect(self) -> socket.socket:
        """Connect to the `receipts` socket, and keep the descriptor that the server sends there.

        If that fails or is unsupported, connect to the ordinary socket, where every grant is
        synced.
        """
        if locks.HAS_BYTE_LOCKS:
            async with self._connecting:
                with suppress(OSError), ExitStack() as on_failure:
                    sock = on_failure.enter_context(await endpoint.connect(self._layout.receipts))
                    await anyio.wait_readable(sock)
                    descriptor = receipts.receive(sock)
                    # The previous descriptor guarded an earlier server's unsynced log entries. It
                    # is obsolete, because this server synced those entries when it started.
                    self.release()
                    self._descriptor = descriptor
                    HELD_LOCKS.add(self)
                    on_failure.pop_all()
                    return sock
        return await endpoint.connect(self._layout.socket)

    def release(self) -> None:
        """Close the descriptor received from the server (the receipt), if any. Idempotent."""
        descriptor, self._descriptor = self._descriptor, None
        HELD_LOCKS.discard(self)
        if descriptor is not None:
            with suppress(OSError):
                os.close(descriptor)
