"""Proofs that a session's process is alive, for Linux: each locks one byte of a common file.

The lock is kept alive only by a memory mapping that children do not inherit. Unlike a lock that is
held through a descriptor, it therefore neither passes to a fork nor ends when other code closes
descriptors.

On overlayfs, a mapping may refer only to the underlying file, and then keeps no lock. The proof
keeps its descriptor open there. A fork made by C code then delays the end of a killed process's
proof, and code that closes the descriptor can end the proof early.

A second lock, on the data directory itself, records which file holds the first. The second lock
counts as proof only if that file was deleted or replaced.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, suppress
from functools import cache
from typing import Any

from folkmoot.runtime.system import disk, locks, volumes
from folkmoot.runtime.system.processes import at_fork

PROOF_FILE = ".shared/PROCESSES"

_RANGE = 1 << 24
"""The size of each session's range of lock offsets. In the data directory, the session locks the
one byte of its range that the inode of `PROOF_FILE` selects.
"""
_PROT_NONE, _MAP_SHARED, _MADV_DONTFORK = 0, 1, 10


class ProcessProof:
    """Proves that this process is running, until it exits, calls `exec` or releases the proof."""

    def __init__(self, root: str, secret_hash: bytes) -> None:
        """Take the session's locks. Raises OSError if the system or the directory prevents that."""
        self._pid, self._start = os.getpid(), _start_of(secret_hash)
        self._address: int | None = None
        self._file: int | None = None
        """The descriptor that keeps the lock where a memory mapping cannot, as on overlayfs."""
        self._directory: int | None = locks.open_for_byte_locks(root)
        _HELD.add(self)
        try:
            self._acquire(root, self._directory, self._start)
        except BaseException:
            self.release()
            raise

    def _acquire(self, root: str, directory: int, start: int) -> None:
        file = _open_locked(directory, start)
        try:
            self._address = _pin(file)
            recorded = start + _offset_of(file)
        finally:
            os.close(file)
        # Test for overlayfs explicitly, because `_is_visible` can be misled: a child that another
        # thread has just forked keeps the lock through its descriptor until it calls `exec`.
        if volumes.file_system(root) == "overlay" or not _is_visible(directory, start):
            self._file = _open_locked(directory, start)
            recorded = start + _offset_of(self._file)
            if not _is_visible(directory, start):
                raise OSError(errno.ENOLCK, f"a lock on {PROOF_FILE} has no effect")
        locks.lock_byte(directory, recorded)

    def copies(self) -> Iterator[int]:
        """Yield new descriptors, by which another process keeps the proof if this one dies."""
        assert self._directory is not None, "the proof was released"
        yield os.dup(self._directory)
        with suppress(FileNotFoundError):  # without the file, the lock on the directory counts
            yield _open_locked(self._directory, self._start)

    def release(self) -> None:
        """Release the file locks that show that this process is running. Idempotent.

        A forked child only closes its copies of the descriptors.
        """
        directory, self._directory = self._directory, None
        file, self._file = self._file, None
        address, self._address = self._address, None
        _HELD.discard(self)
        if self._pid == os.getpid():
            if address is not None:
                _libc().munmap(address, 1)
            if file is not None:
                with suppress(OSError):
                    # Closing is not enough: a child forked by C code may have the descriptor.
                    locks.unlock_bytes(file)
        for descriptor in file, directory:
            if descriptor is not None:
                with suppress(OSError):
                    os.close(descriptor)


class ProofReader:
    """Tests which sessions' processes still hold their file locks, without taking any lock."""

    def __init__(self, root: str | os.PathLike[str]) -> None:
        self._root = os.path.realpath(root)
        self._identity: os.stat_result | None = None
        with suppress(OSError):
            self._identity = os.stat(root)

    def running(self, secret_hashes: Iterable[bytes]) -> set[bytes] | None:
        """Return the secret hashes of the given sessions whose processes still hold their locks.

        Returns None if the locks cannot be tested, or if the data directory was moved or replaced.
        """
        with suppress(OSError), ExitStack() as stack:
            directory = locks.open_for_byte_locks(self._root)
            stack.callback(os.close, directory)
            if self._identity and os.path.samestat(self._identity, os.fstat(directory)):
                file = _open_file(stack, directory)
                return {one for one in secret_hashes if _is_held(directory, file, _start_of(one))}
        return None


def _is_held(directory: int, file: int | None, start: int) -> bool:
    if file is not None and _locked_byte(file, start) is not None:
        return True
    # A forked child may keep the lock on the directory after the session's process has died. That
    # lock therefore counts only if the proof file that it records was deleted or replaced.
    recorded = _locked_byte(directory, start)
    return recorded is not None and (file is None or recorded != start + _offset_of(file))


def _open_locked(directory: int, start: int) -> int:
    """Open or create the proof file, lock its byte at `start`, and return the descriptor."""
    file = os.open(PROOF_FILE, os.O_RDONLY | os.O_CREAT | disk.NO_FOLLOW, 0o600, dir_fd=directory)
    try:
        locks.lock_byte(file, start)
    except BaseException:
        os.close(file)
        raise
    return file


def _is_visible(directory: int, start: int) -> bool:
    """Whether a server that opens the proof file would find the lock at `start`."""
    with ExitStack() as stack:
        probe = _open_file(stack, directory)
        return probe is not None and _locked_byte(probe, start) is not None


def _open_file(stack: ExitStack, directory: int) -> int | None:
    try:
        file = os.open(PROOF_FILE, os.O_RDONLY | disk.NO_FOLLOW, dir_fd=directory)
    except FileNotFoundError:
        return None
    stack.callback(os.close, file)
    return file


def _start_of(secret_hash: bytes) -> int:
    return (int.from_bytes(secret_hash[:5]) >> 2) * _RANGE


def _offset_of(file: int) -> int:
    return os.fstat(file).st_ino % _RANGE


def _locked_byte(descriptor: int, start: int) -> int | None:
    """Return the first byte of a lock in the range at `start`, if there is one."""
    found = locks.locked_range(descriptor, start, _RANGE)
    return None if found is None else found.start


def _pin(file: int) -> int:
    """Map the file, in this process only, and return the address.

    The `mmap` module would keep a duplicate of the descriptor, which forks inherit.
    """
    libc = _libc()
    address: int = libc.mmap(None, 1, _PROT_NONE, _MAP_SHARED, file, 0)
    if address == -1:
        raise OSError(errno.ENODEV, f"cannot map {PROOF_FILE}")
    if libc.madvise(address, 1, _MADV_DONTFORK):
        libc.munmap(address, 1)
        raise OSError(errno.EINVAL, "MADV_DONTFORK is not supported")
    return address


@cache
def _libc() -> Any:
    try:
        from ctypes import PyDLL, c_int, c_long, c_size_t, c_ssize_t, c_void_p
    except ImportError as error:
        raise OSError(errno.ENOSYS, "this Python has no ctypes") from error
    libc = PyDLL(None)
    libc.mmap.argtypes = c_void_p, c_size_t, c_int, c_int, c_int, c_long
    libc.mmap.restype = c_ssize_t
    libc.madvise.argtypes = c_ssize_t, c_size_t, c_int
    libc.munmap.argtypes = c_ssize_t, c_size_t
    return libc


_HELD: set[ProcessProof] = set()


def _after_fork() -> None:
    for proof in _HELD.copy():
        proof.release()


at_fork(after_in_child=_after_fork)
