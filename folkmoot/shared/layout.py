"""The lock files and sockets in a shared directory's `.shared` subdirectory.

These locks decide when a server starts and stops. They do not protect the data: `DirectoryLock`
does. A starting server imports this module before it takes its first lock, so keep imports light.
"""

from __future__ import annotations

import errno
import fcntl
import os
from contextlib import suppress
from typing import Protocol

SUBDIRECTORY = ".shared"
POLL_S = 0.01

_HELD = (errno.EAGAIN, errno.EACCES)
_FLAGS = os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW


class FileLock:
    """A non-blocking flock. A forked child drops its copy and leaves the parent's lock intact."""

    def __init__(self, path: str) -> None:
        self.path = path
        self._descriptor: int | None = None
        self._pid = 0

    def try_acquire(self, *, shared: bool = False) -> bool:
        """Take or keep the lock. If its file was deleted, lock a new one."""
        if self.is_intact():
            return True
        self.release()
        self._descriptor, self._pid = os.open(self.path, _FLAGS, 0o600), os.getpid()
        HELD_LOCKS.add(self)
        try:
            self._apply(
                self._descriptor, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | fcntl.LOCK_NB
            )
        except OSError as error:
            self.release()
            if error.errno not in _HELD:
                raise
            return False
        return True

    def is_intact(self) -> bool:
        """Whether this object holds the lock, and the file is still at its path."""
        if self._descriptor is not None:
            with suppress(FileNotFoundError):
                return os.path.samestat(os.fstat(self._descriptor), os.stat(self.path))
        return False

    def release(self) -> None:
        """Release the lock. Idempotent."""
        descriptor, self._descriptor = self._descriptor, None
        HELD_LOCKS.discard(self)
        if descriptor is not None:
            if self._pid == os.getpid():  # a fork made by C code may still have a copy
                self._apply(descriptor, fcntl.LOCK_UN)
            os.close(descriptor)

    def _apply(self, descriptor: int, operation: int) -> None:
        fcntl.flock(descriptor, operation)


class ServerLock(FileLock):
    """A POSIX lock. Clients test it without taking it, so a paused client blocks no server."""

    def is_held(self) -> bool:
        """Whether another process holds it. In the holding process, this would release it."""
        try:
            with open(self.path, "r+b", buffering=0) as file:
                os.lockf(file.fileno(), os.F_TEST, 0)
        except FileNotFoundError:
            return False
        except OSError as error:
            if error.errno not in _HELD:
                raise
            return True
        return False

    def _apply(self, descriptor: int, operation: int) -> None:
        fcntl.lockf(descriptor, operation)


class Layout:
    """One participant's view of the files. Creating it does no I/O."""

    def __init__(self, root: str) -> None:
        self.root = root
        self.path = path = os.path.join(root, SUBDIRECTORY)
        self.socket = f"{path}/socket"
        self.control = f"{path}/control"
        self.console = f"{path}/console"
        self.log = f"{path}/server.log"
        self.users = FileLock(f"{path}/USERS")
        """Shared by every open client. An idle server holds it exclusively while it exits."""
        self.sessions = FileLock(f"{path}/SESSIONS")
        """Shared by every client that may have a session."""
        self.spawn = FileLock(f"{path}/SPAWN")
        """Held by the client that launches a server. Others ignore it after a short wait."""
        self.starting = ServerLock(f"{path}/STARTING")
        """Held by a server until it accepts connections."""
        self.serving = ServerLock(f"{path}/SERVING")
        """Held by a server from before it opens the data until it exits."""
        self.takeover = ServerLock(f"{path}/TAKEOVER")
        """Held by a starting server to ask the background server to exit."""

    def exists(self) -> bool:
        """Whether the directory has been shared before."""
        return os.path.isdir(self.path)

    def has_server(self) -> bool:
        """Whether a server is starting, serving or stopping."""
        return self.starting.is_held() or self.serving.is_held()  # in the order they are taken

    def origin(self) -> str:
        """Return the origin for sessions opened through the socket. Needs the data's lock.

        It is stored in SESSIONS, so a replacement for that file says nothing about older sessions.
        """
        with open(os.open(self.sessions.path, _FLAGS, 0o600), "r+b") as file:
            if not (token := file.read(4)):
                file.write(token := os.urandom(4))
        return f"unix-{token.hex()}"

    def dead_origins(self) -> set[str]:
        """Return the socket's origin if all of its clients have exited. Call before listening."""
        with suppress(OSError):
            if os.path.exists(self.sessions.path) and self.sessions.try_acquire():
                self.sessions.release()
                return {self.origin()}
        return set()


class _Releasable(Protocol):
    def release(self) -> None: ...


HELD_LOCKS: set[_Releasable] = set()
"""What a forked child must drop."""


def _after_fork() -> None:
    for lock in HELD_LOCKS.copy():
        lock.release()


os.register_at_fork(after_in_child=_after_fork)
