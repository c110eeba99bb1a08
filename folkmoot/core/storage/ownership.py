"""File ownership: what root creates in a service's directory must stay usable for that service."""

from __future__ import annotations

import os
import shlex
from contextlib import suppress
from pathlib import Path


def open_inheriting(path: Path, flags: int) -> int:
    """Open a file, or create it with mode 0600. If root creates it, it gets its directory's owner.

    An existing file keeps its owner, because the name could be a link to any file.
    """
    if flags & os.O_CREAT and os.geteuid() == 0:
        try:
            handle = os.open(path, flags | os.O_EXCL, 0o600)
        except FileExistsError:
            if flags & os.O_EXCL:
                raise
        else:
            inherit_owner(handle, path.parent)
            return handle
    return os.open(path, flags, 0o600)


def inherit_owner(handle: int, directory: Path) -> None:
    """As root, give a new file or subdirectory to the owner of `directory`."""
    if os.geteuid() == 0:
        with suppress(OSError):  # some file systems and containers do not allow it
            owner = directory.stat()
            if owner.st_uid != 0:
                os.fchown(handle, owner.st_uid, owner.st_gid)


def permission_advice(denied: Path, root: Path) -> str:
    """Explain why this process cannot use `denied`, a path in or above the directory `root`."""
    me = os.geteuid()
    nearest = next(one for one in (denied, *denied.parents) if os.path.exists(one))
    owner, is_inside = nearest.stat().st_uid, nearest.is_relative_to(root)
    where = shlex.quote(str(root if is_inside else nearest))
    if owner == me:
        return (
            f"restore the permissions with `chmod {'-R u+rwX' if is_inside else 'u+rwx'} {where}`"
        )
    problem = f"{nearest} belongs to uid {owner}, and this process runs as uid {me}"
    if is_inside:
        return f"{problem}: run as that user, or run `chown -R {me} {where}` as root"
    return f"{problem}: choose a directory that uid {me} can write to"
