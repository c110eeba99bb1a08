"""Validating and creating a shared directory."""

from __future__ import annotations

import os
import re
import stat
from contextlib import suppress
from pathlib import Path

from folkmoot.core.errors import StorageError
from folkmoot.shared.layout import Layout

MOUNTS = Path("/proc/mounts")
_NETWORK_FILE_SYSTEMS = frozenset(
    {"nfs", "nfs4", "cifs", "smb3", "9p", "afs", "ceph", "lustre", "gpfs", "gfs2", "ocfs2"}
    | {"fuse.sshfs", "fuse.glusterfs", "fuse.s3fs", "fuse.gcsfuse", "fuse.rclone"}
)


def validate(root: str) -> None:
    """Raise StorageError unless this process can share `root`, or create it. Changes nothing."""
    path = Path(os.path.realpath(root))
    nearest = next(one for one in (path, *path.parents) if os.path.exists(one))
    found = nearest.stat()
    if not stat.S_ISDIR(found.st_mode):
        problem = f"{nearest} is not a directory; choose another path"
    elif (kind := _file_system(nearest)) in _NETWORK_FILE_SYSTEMS:
        problem = (
            f"it is on a network file system ({kind}); use a local disk, or run `folkmoot server` "
            "and connect with folkmoot://HOST"
        )
    elif nearest == path and found.st_uid != os.geteuid():
        problem = (
            f"it belongs to uid {found.st_uid}, and this process runs as uid {os.geteuid()}; run "
            "as the owner, or choose a directory that does not exist yet"
        )
    elif not os.access(nearest, os.W_OK | os.X_OK, effective_ids=True):
        problem = f"{nearest} is read-only for this process; choose a writable directory"
    else:
        return
    raise StorageError(f"cannot share {root}: {problem}")


def has_data(root: str) -> bool:
    """Whether a server has initialized the directory."""
    return Path(root, "MANIFEST").exists()


def require_data(root: str) -> None:
    """Raise StorageError unless `root` is an existing data directory."""
    if not has_data(root):
        raise StorageError(f"there is no Folkmoot data directory at {root}: check the path")


def create(layout: Layout) -> None:
    """Create the directory and its private subdirectory, if they are missing."""
    root, private = Path(layout.root), Path(layout.path)
    root.mkdir(mode=0o700, parents=True, exist_ok=True)
    if not any(root.iterdir()):
        root.chmod(0o700)
    private.mkdir(mode=0o700, exist_ok=True)
    found = private.lstat()
    if not stat.S_ISDIR(found.st_mode) or found.st_uid != os.geteuid():
        raise StorageError(f"{private} is not a directory of uid {os.geteuid()}: remove it")
    if found.st_mode & 0o077:
        private.chmod(0o700)


def sync_parents(root: str) -> None:
    """Make a new directory's path durable. The client that created it may have died since."""
    path = Path(root).resolve()
    for parent in path.parents:
        if parent.stat().st_dev != path.stat().st_dev or not os.access(parent, os.R_OK | os.W_OK):
            break
        descriptor = os.open(parent, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)


def _file_system(path: Path) -> str:
    kinds = {}
    with suppress(OSError):
        for line in MOUNTS.read_bytes().splitlines():
            _, escaped, kind, *_ = os.fsdecode(line).split(" ")
            mount = re.sub(r"\\([0-7]{3})", lambda match: chr(int(match[1], 8)), escaped)
            if path.is_relative_to(mount):
                kinds[mount] = kind
    return kinds.get(max(kinds, key=len, default=""), "unknown")
