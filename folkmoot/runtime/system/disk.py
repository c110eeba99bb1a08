"""Opening, reading, syncing, renaming and removing files."""

from __future__ import annotations

import errno
import os
import re
import sys
from contextlib import suppress
from typing import IO

StrPath = str | os.PathLike[str]

CAN_MOVE_OPEN_FILES = sys.platform != "win32"
"""Whether an open file, or a directory that contains one, can be renamed or removed."""
KEY_FILE_MIB_MAX = 16
"""Keeps a wrong path from exhausting memory."""
_CHUNK_BYTES = 16 << 10

if sys.platform == "win32":
    from folkmoot.runtime.system import _windows

    NO_FOLLOW = 0  # by default, only administrators can create symbolic links

    def open_file(path: StrPath, flags: int, mode: int = 0o600) -> int:
        """Like `os.open`, for binary data. `O_TRUNC` is not supported."""
        name, private = os.fspath(path), not mode & 0o077
        return _windows.retrying(lambda: _windows.open_file(name, flags, private=private))

    def open_directory(path: StrPath, flags: int = 0) -> int | None:
        """Return None: a directory has no descriptor on Windows."""
        return None

    def read_at(descriptor: int, size_bytes: int, offset: int, /) -> bytes:
        """Like `os.pread`. Only one thread at a time may use the descriptor."""
        os.lseek(descriptor, offset, os.SEEK_SET)
        return os.read(descriptor, size_bytes)

    def write_at(descriptor: int, data: bytes | memoryview, offset: int, /) -> int:
        """Like `os.pwrite`. Only one thread at a time may use the descriptor."""
        os.lseek(descriptor, offset, os.SEEK_SET)
        return os.write(descriptor, data)

    def replace(old: StrPath, new: StrPath) -> None:
        """Rename a closed file, and wait until that is durable: Windows cannot sync a directory."""
        _windows.retrying(lambda: _windows.replace(os.fspath(old), os.fspath(new)))

    def remove(path: StrPath) -> None:
        """Remove a closed file."""
        _windows.retrying(lambda: os.unlink(path))

    def rename_directory(old: StrPath, new: StrPath) -> None:
        """Rename a directory that has no open files. `new` may be an empty directory."""
        with suppress(FileNotFoundError):
            os.rmdir(new)
        _windows.retrying(lambda: os.rename(old, new))

else:
    import fcntl

    NO_FOLLOW = os.O_NOFOLLOW
    read_at, write_at = os.pread, os.pwrite

    def open_file(path: StrPath, flags: int, mode: int = 0o600) -> int:
        """Like `os.open`. By default, a new file is private."""
        return os.open(path, flags, mode)

    def open_directory(path: StrPath, flags: int = 0) -> int | None:
        """Return a descriptor for a directory. On Windows, this returns None."""
        return os.open(path, os.O_RDONLY | os.O_DIRECTORY | flags)

    def replace(old: StrPath, new: StrPath) -> None:
        """Rename a file atomically. It is durable after `sync_directory`."""
        os.replace(old, new)

    def remove(path: StrPath) -> None:
        """Remove a file."""
        os.unlink(path)

    def rename_directory(old: StrPath, new: StrPath) -> None:
        """Rename a directory. `new` may be an empty directory."""
        os.rename(old, new)


def sync(descriptor: int) -> None:
    """Make a file's contents and metadata durable."""
    # On macOS, fsync does not flush the drive's cache, but F_FULLFSYNC does.
    if sys.platform == "darwin":
        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
        except OSError as error:
            # Fall back to fsync only if F_FULLFSYNC is unsupported. After an I/O error, a second
            # sync could succeed although the data is lost.
            if error.errno not in (errno.ENOTSUP, errno.ENOTTY, errno.EINVAL):
                raise
        else:
            return
    os.fsync(descriptor)


def sync_data(descriptor: int) -> None:
    """Make a file's contents and size durable."""
    if sys.platform == "darwin" or sys.platform == "win32":
        sync(descriptor)
    else:
        os.fdatasync(descriptor)


def sync_directory(path: StrPath) -> None:
    """Make the names in a directory durable. Does nothing on Windows."""
    if (descriptor := open_directory(path)) is not None:
        try:
            sync(descriptor)
        finally:
            os.close(descriptor)


def is_at(descriptor: int, path: StrPath) -> bool:
    """Whether an open file is still the one at `path`."""
    with suppress(FileNotFoundError):
        return os.path.samestat(os.fstat(descriptor), os.stat(path))
    return False


def is_special(path: StrPath) -> bool:
    """Whether `path` exists, but a file that is renamed to it would not reach its reader.

    That is so for anything but a regular file. It is also so for the name of a descriptor, such as
    `/dev/stdout`, even if the shell has redirected that to a regular file.
    """
    if not os.path.isfile(path):
        return os.path.exists(path)
    while not re.fullmatch(r"/dev/fd|/proc/.+/fd", os.path.realpath(os.path.dirname(path))):
        if not os.path.islink(path):
            return False
        path = os.path.join(os.path.dirname(path), os.readlink(path))
    return True


def try_exchange(one: StrPath, other: StrPath) -> bool:
    """Swap two names atomically. Return False if that is unsupported or fails."""
    if sys.platform == "linux":
        import ctypes

        at_cwd, exchange = -100, 2
        if rename := getattr(ctypes.CDLL(None), "renameat2", None):
            return not rename(at_cwd, os.fsencode(one), at_cwd, os.fsencode(other), exchange)
    return False


def read_at_most(stream: IO[bytes], bytes_max: int) -> bytes | None:
    """Return the rest of a buffered stream, or None if that is more than `bytes_max`."""
    data = bytearray()
    while len(data) <= bytes_max:
        data += (chunk := stream.read(_CHUNK_BYTES))  # one large read would allocate it all
        if len(chunk) < _CHUNK_BYTES:
            break
    return bytes(data) if len(data) <= bytes_max else None


def read_key_file(path: StrPath) -> bytes:
    """Return a file of keys or certificates. Raises OSError, also if it is too large."""
    with open(path, "rb") as file:
        data = read_at_most(file, KEY_FILE_MIB_MAX << 20)
    if data is None:
        raise OSError(
            errno.EFBIG,
            f"{os.path.basename(path)} is over {KEY_FILE_MIB_MAX} MiB, which is too large for keys "
            "or certificates, so check the path",
        )
    return data
