"""The lock files and sockets in a shared directory's `.shared` subdirectory.

These locks decide when a server starts and stops. They do not protect the data: `DirectoryLock`
does. A starting server imports this module before it takes its first lock, so keep imports light.
"""

from __future__ import annotations

import os
from contextlib import suppress
from functools import cached_property
from typing import Protocol

from folkmoot.runtime.data_layout import SHARED_DIR
from folkmoot.runtime.system import disk, locks
from folkmoot.runtime.system.processes import at_fork

SUBDIRECTORY = SHARED_DIR
POLL_S = 0.01

_FLAGS = os.O_RDWR | os.O_CREAT | disk.NO_FOLLOW


class FileLock:
    """A non-blocking file lock. A forked child closes its copy, and the parent keeps the lock."""

    def __init__(self, path: str) -> None:
        self.path = path
        self._descriptor: int | None = None
        self._pid = 0

    def try_acquire(self, *, shared: bool = False) -> bool:
        """Take or keep the lock. If its file was deleted, lock a new one."""
        if self.is_intact():
            return True
        self.release()
        self._descriptor, self._pid = disk.open_file(self.path, _FLAGS), os.getpid()
        HELD_LOCKS.add(self)
        is_locked = False
        try:
            is_locked = self._try_lock(self._descriptor, shared=shared)
        finally:
            if not is_locked:
                self.release()
        return is_locked

    def is_shared(self) -> bool:
        """Whether another object or process holds the lock. Do not call this on a holder."""
        try:
            return os.path.exists(self.path) and not self.try_acquire()
        except FileNotFoundError:
            return False
        finally:
            self.release()

    def fileno(self) -> int:
        """Return the held lock's descriptor. A process that inherits it keeps the lock alive."""
        assert self._descriptor is not None, f"{self.path} is not locked"
        return self._descriptor

    def is_intact(self) -> bool:
        """Whether this object holds the lock, and the file is still at its path."""
        return self._descriptor is not None and disk.is_at(self._descriptor, self.path)

    def release(self) -> None:
        """Release the lock. Idempotent."""
        descriptor, self._descriptor = self._descriptor, None
        HELD_LOCKS.discard(self)
        if descriptor is not None:
            # Unlock explicitly, because a child forked by C code may still have the descriptor. A
            # child must not unlock, since that would also release its parent's lock.
            if self._pid == os.getpid():
                self._unlock(descriptor)
            os.close(descriptor)

    def _try_lock(self, descriptor: int, *, shared: bool) -> bool:
        return locks.try_lock(descriptor, shared=shared)

    def _unlock(self, descriptor: int) -> None:
        locks.unlock(descriptor)


class ServerLock(FileLock):
    """A lock that clients test without taking it, so a paused client blocks no server."""

    def is_held(self) -> bool:
        """Whether another process holds the lock. Calling this in the holder would release it."""
        try:
            with open(self.path, "r+b", buffering=0) as file:
                return locks.is_locked_visibly(file.fileno())
        except FileNotFoundError:
            return False
        except PermissionError:  # another user's directory: never start a server there
            return True

    def _try_lock(self, descriptor: int, *, shared: bool) -> bool:
        assert not shared, f"{self.path} has one holder"
        return locks.try_lock_visibly(descriptor)

    def _unlock(self, descriptor: int) -> None:
        locks.unlock_visibly(descriptor)


class Layout:
    """The paths and locks of a shared directory, for one client or server. Creation does no I/O."""

    def __init__(self, root: str) -> None:
        self.root = root
        self.path = path = os.path.join(root, SUBDIRECTORY)
        self.socket = f"{path}/socket"
        self.receipts = f"{path}/receipts"
        self.control = f"{path}/control"
        self.console = f"{path}/console"
        self.log = f"{path}/server.log"
        self.log_lost = f"{path}/LOG_LOST"
        self.users = FileLock(f"{path}/USERS")
        """Every open client holds this lock in shared mode. An idle background server holds it
        exclusively while it exits, so that new clients wait.
        """
        self.sessions = FileLock(f"{path}/SESSIONS")
        """Every client that may have a session holds this lock in shared mode. If a starting server
        finds it free, the clients of all earlier sessions on the socket are gone.
        """
        self.spawn = FileLock(f"{path}/SPAWN")
        """Held by the client that launches a server. Others ignore it after a short wait."""
        self.trial = FileLock(f"{path}/TRIAL")
        """Held by a client while it tests its custom machines on a copy of the data. Other clients
        ignore it after `TRIAL_WAIT_S` (see `attachment.py`).
        """
        self.starting = ServerLock(f"{path}/STARTING")
        """Held by a server until it accepts connections."""
        self.serving = ServerLock(f"{path}/SERVING")
        """Held by a server from before it opens the data until it exits."""
        self.takeover = ServerLock(f"{path}/TAKEOVER")
        """Held by a starting server to ask the background server to exit."""

    @cached_property
    def workers(self) -> FileLock:
        """The lock that this feature level's clients share, except for commands that only read.

        A background server raises the level only while it is held.
        """
        from folkmoot.core.protocol.levels import PROGRAM_LEVEL  # would delay a server's first lock

        return FileLock(f"{self.path}/WORKERS-{PROGRAM_LEVEL}")

    def exists(self) -> bool:
        """Whether the directory has been shared before."""
        return os.path.isdir(self.path)

    def has_lost_log(self) -> bool:
        """Whether the last server's Raft log was removed or replaced while it had clients."""
        return os.path.exists(self.log_lost)

    def has_server(self) -> bool:
        """Whether a server is starting, serving or stopping."""
        return self.starting.is_held() or self.serving.is_held()  # in the order they are taken

    def origin(self) -> str:
        """Return the origin label, which marks sessions as opened through this directory's socket.

        The label is random and stored in the SESSIONS file. A replacement file gets a new label, so
        finding it unlocked does not cause the older sessions to be treated as dead. The caller must
        hold the `DirectoryLock`.
        """
        from folkmoot.core.types import SHARED_ORIGIN_PREFIX  # would delay a server's first lock

        with open(disk.open_file(self.sessions.path, _FLAGS), "r+b") as file:
            if not (token := file.read(4)):
                file.write(token := os.urandom(4))
        return SHARED_ORIGIN_PREFIX + token.hex()

    def dead_origins(self) -> set[str]:
        """Return a set with the label from `origin()` if no client holds the SESSIONS lock.

        The sessions with that label can then be closed. The set is empty if a client remains, or if
        the lock cannot be tested. Call this before listening.
        """
        with suppress(OSError):
            if os.path.exists(self.sessions.path) and self.sessions.try_acquire():
                self.sessions.release()
                return {self.origin()}
        return set()


class _Releasable(Protocol):
    def release(self) -> None: ...


HELD_LOCKS: set[_Releasable] = set()
"""The locks that this process holds. A forked child closes its inherited copies."""


def _after_fork() -> None:
    for lock in HELD_LOCKS.copy():
        lock.release()


at_fork(after_in_child=_after_fork)
