"""Keeps a shared directory's server running after its Raft log was removed or replaced.

A new server would read an older log, or none, and grant locks that clients still hold. The running
server also has the only copy of the data. It therefore stays until its clients have closed, and
leaves a marker that keeps other servers out if it is stopped before then (see `path_claim.py`).
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from folkmoot.server.storage.disk.guarded import GuardedFiles
from folkmoot.shared.layout import Layout
from folkmoot.shared.path_claim import has_clients


class LostLogKeeper:
    """Maintains the LOG_LOST marker, and the files through which clients find the server."""

    def __init__(self, layout: Layout, files: GuardedFiles) -> None:
        self._layout, self._files = layout, files
        self._sockets: list[tuple[int, int]] = []
        self._was_lost = False
        files.on_loss = self._mark

    def must_stay(self) -> bool:
        """Whether the Raft log was removed or replaced in a directory that clients still use.

        False if the directory itself is no longer at its path.
        """
        return bool(self._files.scan()) and self._is_in_use()

    def poll(self, listen: Callable[[], None]) -> None:
        """Keep the server reachable if its Raft log was removed or replaced.

        While the directory is in place and has clients, this recreates the LOG_LOST marker and the
        SERVING lock, and calls `listen` if the sockets were removed or replaced. The first call
        after the loss recreates nothing, so that `rm -r` can finish.
        """
        layout = self._layout
        self._sockets = self._sockets or self._socket_versions()
        was_lost, self._was_lost = self._was_lost, bool(self._files.check())
        if was_lost and self._is_in_use():
            with suppress(OSError):  # the next call tries again
                Path(layout.path).mkdir(mode=0o700, exist_ok=True)
                self._mark()
                is_reachable = self._sockets and self._sockets == self._socket_versions()
                if layout.serving.try_acquire() and not is_reachable:
                    listen()
                    self._sockets = self._socket_versions()

    def _is_in_use(self) -> bool:
        return self._files.is_in_place() and has_clients(self._layout.root)

    def _mark(self) -> None:
        if self._is_in_use():
            with suppress(OSError):
                Path(self._layout.log_lost).touch(0o600)

    def _socket_versions(self) -> list[tuple[int, int]]:
        try:
            found = map(os.stat, (self._layout.socket, self._layout.control))
            return [(one.st_ino, one.st_ctime_ns) for one in found]
        except OSError:
            return []
