"""Proofs that a session's process is alive, for macOS and Windows: one locked file per session.

On macOS, the lock is held through a descriptor. A fork made by C code therefore delays the end of
the proof, and code that closes the descriptor or deletes the file ends it early.
"""

from __future__ import annotations

import errno
import os
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress

from folkmoot.runtime.system import disk, locks
from folkmoot.runtime.system.processes import at_fork

PROOF_FILE = ".processes"
"""The directory of the sessions' lock files. It is outside `.shared`, which users may delete."""
_NEW_S = 60.0
"""Cleanup skips a session's lock file if it is younger than this, because the process that created
the file may be about to lock it.
"""


class ProcessProof:
    """Proves that this process is running, until it exits, calls `exec` or releases the proof."""

    def __init__(self, root: str, secret_hash: bytes) -> None:
        """Create and lock the session's proof file. Raises OSError on failure."""
        with suppress(FileExistsError):
            os.mkdir(os.path.join(root, PROOF_FILE), 0o700)
        self._pid, self._path = os.getpid(), _path_of(root, secret_hash)
        self._file: int | None = disk.open_file(self._path, os.O_RDWR | os.O_CREAT | disk.NO_FOLLOW)
        _HELD.add(self)
        try:
            if not locks.try_lock(self._file):
                raise OSError(errno.ENOLCK, f"another process has locked {self._path}")
        except BaseException:
            self.release()
            raise

    def copies(self) -> Iterator[int]:
        """Yield new descriptors, by which another process keeps the proof if this one dies."""
        assert self._file is not None, "the proof was released"
        yield os.dup(self._file)

    def release(self) -> None:
        """Unlock and remove the session's file. Idempotent.

        A forked child only closes its copy of the descriptor.
        """
        file, self._file = self._file, None
        _HELD.discard(self)
        if file is not None:
            with suppress(OSError):
                try:
                    if self._pid != os.getpid():
                        return
                    locks.unlock(file)
                finally:
                    os.close(file)
                os.unlink(self._path)


class ProofReader:
    """Tests which sessions' processes still hold their lock files, and removes unlocked files."""

    def __init__(self, root: str | os.PathLike[str]) -> None:
        self._root = os.path.realpath(root)
        self._identity: os.stat_result | None = None
        with suppress(OSError):
            self._identity = os.stat(root)
            self._remove_abandoned()

    def running(self, secret_hashes: Iterable[bytes]) -> set[bytes] | None:
        """Return the secret hashes of the given sessions whose processes still hold their locks.

        Returns None if the locks cannot be tested, or if the data directory was moved or replaced.
        """
        with suppress(OSError):
            found = {one for one in secret_hashes if _keep_if_held(_path_of(self._root, one))}
            if self._identity and os.path.samestat(self._identity, os.stat(self._root)):
                return found
        return None

    def _remove_abandoned(self) -> None:
        now = time.time()  # noqa: TID251 - the times of files are on the wall clock
        with os.scandir(os.path.join(self._root, PROOF_FILE)) as entries:
            for entry in entries:
                if entry.stat().st_mtime < now - _NEW_S:
                    _keep_if_held(entry.path)


def _path_of(root: str, secret_hash: bytes) -> str:
    return os.path.join(root, PROOF_FILE, secret_hash[:12].hex())


def _keep_if_held(path: str) -> bool:
    """Return whether a process has locked the file at `path`. If none has, remove the file."""
    with suppress(FileNotFoundError), open(path, "rb", buffering=0) as file:
        if locks.is_locked(file.fileno()):
            return True
    with suppress(OSError):
        os.unlink(path)
    return False


_HELD: set[ProcessProof] = set()


def _after_fork() -> None:
    for proof in _HELD.copy():
        proof.release()


at_fork(after_in_child=_after_fork)
