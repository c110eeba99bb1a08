"""Holds a client's receipt, which lets the server grant locks without waiting for an fsync.

See docs/internals/unsynced.md.
"""

from __future__ import annotations

import os
import socket
from contextlib import ExitStack, suppress

import anyio

from folkmoot.shared.layout import HELD_LOCKS, Layout
from folkmoot.system import endpoint, locks, receipts


class ReceiptHolder:
    """Connects one client to the server, and keeps the latest receipt."""

    def __init__(self, layout: Layout) -> None:
        self._layout = layout
        self._descriptor: int | None = None
        self._connecting = anyio.Lock(fast_acquire=True)
        """Keeps an earlier server's receipt from replacing a later one's."""

    async def connect(self) -> socket.socket:
        """Connect with a receipt if possible, and otherwise to the ordinary socket."""
        if locks.HAS_BYTE_LOCKS:
            async with self._connecting:
                with suppress(OSError), ExitStack() as on_failure:
                    sock = on_failure.enter_context(await endpoint.connect(self._layout.receipts))
                    await anyio.wait_readable(sock)
                    descriptor = receipts.receive(sock)
                    # The old receipt is obsolete: this server has synced the log that earlier
                    # servers left.
                    self.release()
                    self._descriptor = descriptor
                    HELD_LOCKS.add(self)
                    on_failure.pop_all()
                    return sock
        return await endpoint.connect(self._layout.socket)

    def release(self) -> None:
        """Close this process's copy of the receipt. Idempotent."""
        descriptor, self._descriptor = self._descriptor, None
        HELD_LOCKS.discard(self)
        if descriptor is not None:
            with suppress(OSError):
                os.close(descriptor)
