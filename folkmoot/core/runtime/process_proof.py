"""File locks by which a process proves to every server of a directory that it is running.

A proof belongs to one session, and its position in the file follows from the hash of that session's
secret. It is an open file description lock, kept alive only by a memory mapping that children do
not inherit. Unlike a lock that is held through a descriptor, it therefore neither passes to a fork
nor ends when other code closes descriptors.

A second lock, on the data directory itself, records which file holds the first. It decides only if
that file was deleted or replaced. Linux only: elsewhere no proof can be made.
"""

from __future__ import annotations

import errno
import os
import struct
import sys
from collections.abc import Iterable
from contextlib import ExitStack, suppress
from functools import cache
from typing import Any

PROOF_FILE = ".shared/PROCESSES"

_F_OFD_GETLK, _F_OFD_SETLK = 36, 37  # `fcntl` lacks them if Python was built for an old libc
_FLOCK = struct.Struct("hhqqi4x")
_RANGE = 1 << 24
"""The bytes that one proof can lock in the directory. The file's inode selects one of them."""
_PROT_NONE, _MAP_SHARED, _MADV_DONTFORK = 0, 1, 10


class ProcessProof:
    """Proves that this process is running, until it exits, calls `exec` or releases the proof."""

    def __init__(self, root: str, secret_hash: bytes) -> None:
        """Raises OSError if the system or the directory does not allow it."""
        if sys.platform != "linux":
            raise OSError(errno.ENOSYS, "only Linux is supported")
        self._pid = os.getpid()
        self._address: int | None = None
        self._directory: int | None = os.open(root, os.O_RDONLY | os.O_DIRECTORY)
        _HELD.add(self)
        try:
            self._acquire(self._directory, _start_of(secret_hash))
        except BaseException:
            self.release()
            raise

    def _acquire(self, directory: int, start: int) -> None:
        flags = os.O_RDONLY | os.O_CREAT | os.O_NOFOLLOW
        file = os.open(PROOF_FILE, flags, 0o600, dir_fd=directory)
        try:
            _lock(file, start)
            self._address = _pin(file)
            recorded = start + _offset_of(file)
        finally:
            os.close(file)
        with ExitStack() as stack:
            probe = _open_file(stack, directory)
            if probe is None or _locked_byte(probe, start) is None:
                raise OSError(errno.ENOLCK, "a memory mapping does not keep a file lock here")
        _lock(directory, recorded)

    def release(self) -> None:
        """End the proof. Idempotent. A forked child only closes its copy of the descriptor."""
        directory, self._directory = self._directory, None
        address, self._address = self._address, None
        _HELD.discard(self)
        if address is not None and self._pid == os.getpid():
            _libc().munmap(address, 1)
        if directory is not None:
            with suppress(OSError):
                os.close(directory)


class ProofReader:
    """Tests the proofs in one data directory, without taking any lock."""

    def __init__(self, root: str | os.PathLike[str]) -> None:
        self._root = os.path.realpath(root)
        self._identity: os.stat_result | None = None
        with suppress(OSError):
            self._identity = os.stat(root)

    def running(self, secret_hashes: Iterable[bytes]) -> set[bytes] | None:
        """Return those whose proofs are held, or None if that cannot be determined now."""
        if sys.platform != "linux":
            return set()
        with suppress(OSError), ExitStack() as stack:
            directory = os.open(self._root, os.O_RDONLY | os.O_DIRECTORY)
            stack.callback(os.close, directory)
            if self._identity and os.path.samestat(self._identity, os.fstat(directory)):
                file = _open_file(stack, directory)
                return {one for one in secret_hashes if _is_held(directory, file, _start_of(one))}
        return None


def _is_held(directory: int, file: int | None, start: int) -> bool:
    if file is not None and _locked_byte(file, start) is not None:
        return True
    # A fork may have inherited this lock, so it counts only if it names another file.
    recorded = _locked_byte(directory, start)
    return recorded is not None and (file is None or recorded != start + _offset_of(file))


def _open_file(stack: ExitStack, directory: int) -> int | None:
    try:
        file = os.open(PROOF_FILE, os.O_RDONLY | os.O_NOFOLLOW, dir_fd=directory)
    except FileNotFoundError:
        return None
    stack.callback(os.close, file)
    return file


def _start_of(secret_hash: bytes) -> int:
    return (int.from_bytes(secret_hash[:5]) >> 2) * _RANGE


def _offset_of(file: int) -> int:
    return os.fstat(file).st_ino % _RANGE


def _lock(descriptor: int, byte: int) -> None:
    import fcntl

    fcntl.fcntl(descriptor, _F_OFD_SETLK, _FLOCK.pack(fcntl.F_RDLCK, os.SEEK_SET, byte, 1, 0))


def _locked_byte(descriptor: int, start: int) -> int | None:
    """Return the first byte of a lock in the range at `start`, if there is one."""
    import fcntl

    request = _FLOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, start, _RANGE, 0)
    kind, _, byte, _, _ = _FLOCK.unpack(fcntl.fcntl(descriptor, _F_OFD_GETLK, request))
    return None if kind == fcntl.F_UNLCK else int(byte)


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


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
