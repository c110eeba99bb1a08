"""Fenced writes to files.

    with cluster.lock("report") as held:
        write(Path("/shared/report.pdf"), pdf, held)

The highest token is stored next to the file, in `.report.pdf.token`. The check and the write run
under a file lock, so every writer must use `write()` and the file system must support such locks.
"""

from __future__ import annotations

import os
from pathlib import Path

from folkmoot import Fenced
from folkmoot.client.resource import Fence
from folkmoot.integrations.fencing import token_of
from folkmoot.runtime.system import disk, locks, ownership
from folkmoot.runtime.system.processes import at_fork

_DIGITS = 20
_TOKEN_FILES: set[int] = set()
"""The descriptors of the token files that this process has locked, or is about to lock."""


def _close_token_files() -> None:
    """Close the token files in a forked child.

    Otherwise the child's descriptors would keep the locks if the parent were killed.
    """
    while _TOKEN_FILES:
        os.close(_TOKEN_FILES.pop())


at_fork(after_in_child=_close_token_files)


def write(path: Path, data: bytes, grant: Fence | int) -> None:
    """Replace a file atomically and durably, unless a higher token has written it.

    The mode, owner and group are preserved if the writer is allowed to set them. ACLs are not. If
    the group cannot be preserved, the new group gets no more access than other users: 0640 becomes
    0600.

    The token file belongs to the first writer. If that was root, other users can get
    `PermissionError` until you `chown` the token file.

    Args:
        path: The file to create or replace.
        data: The new contents.
        grant: A held lock or term, or its fencing token.

    Raises:
        Fenced: A higher token has written the file. Nothing was written.
        UsageError: `grant` has no valid token.
    """
    token, path = token_of(grant), path.resolve()
    flags = os.O_RDWR | os.O_CREAT | disk.NO_FOLLOW
    token_file = disk.open_file(path.with_name(f".{path.name}.token"), flags, 0o666)
    try:
        _TOKEN_FILES.add(token_file)
        locks.lock(token_file)
        # The token has a fixed width and is overwritten in one write, so a crash leaves either the
        # old token or the new one. A shorter file means that no data has been written yet.
        known = disk.read_at(token_file, _DIGITS, 0)
        greatest = int(known) if len(known) == _DIGITS else 0
        if token < greatest:
            raise Fenced(f"{path}: token {greatest} has written it, above {token}")
        disk.write_at(token_file, f"{token:0{_DIGITS}d}".encode(), 0)
        # Persist the token first, so that lower tokens stay fenced even if this write fails.
        disk.sync(token_file)
        _replace(path, data)
    finally:
        _TOKEN_FILES.discard(token_file)
        try:
            locks.unlock(token_file)  # closing does not unlock while a fork has a copy
        finally:
            os.close(token_file)


def _replace(path: Path, data: bytes) -> None:
    new = path.with_name(f".{path.name}.new")
    new.unlink(missing_ok=True)  # a file left by a crash may be read-only, or a link
    mode = 0o600 if path.exists() else 0o666  # private until it gets the mode of the old one
    with open(disk.open_file(new, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as written:
        written.write(data)
        written.flush()
        if path.exists():
            ownership.approximate_access(path, new, written.fileno())
        disk.sync(written.fileno())
    disk.replace(new, path)
    disk.sync_directory(path.parent)
