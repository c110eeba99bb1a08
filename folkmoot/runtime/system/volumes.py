"""The file system that a path is on, and how far it can be trusted."""

from __future__ import annotations

import os
import re
import sys
from contextlib import suppress
from pathlib import Path

MOUNTS = Path("/proc/mounts")

_NETWORK = frozenset(
    {
        "nfs",
        "nfs4",
        "cifs",
        "smb3",
        "9p",
        "afs",
        "ceph",
        "lustre",
        "gpfs",
        "gfs2",
        "ocfs2",
        "beegfs",
    }
)
_MACOS_REMOTE = frozenset({"smbfs", "afpfs", "webdav", "macfuse", "osxfuse"})
_HOST_FOLDERS = frozenset({"virtiofs", "fakeowner", "vboxsf", "prl_fs"})
"""Folders that a virtual machine, such as Docker Desktop's, shares with its host."""
_LOCAL_FUSE = frozenset({"fuse-overlayfs", "mergerfs", "shfs"})
"""The FUSE file systems that are known to be local. Any other one may be a remote store."""


def is_doubtful(kind: str) -> bool:
    """Return whether a file system's locks may miss some processes, or its syncs be lost."""
    family, _, subtype = kind.partition(".")
    if family == "fuse":
        return subtype not in _LOCAL_FUSE
    return kind in _NETWORK | _MACOS_REMOTE | _HOST_FOLDERS


def file_system(path: str | os.PathLike[str]) -> str:
    """Return the type of the file system at `path`, such as "ext4", or "unknown"."""
    real, kinds = Path(os.path.realpath(path)), {}
    if re.match(r"\\\\(?![?.]\\)|\\\\\?\\UNC\\", real.drive):  # also a mapped Windows drive
        return "cifs"
    with suppress(OSError):
        kinds = {mount: kind for mount, kind in _mounts() if real.is_relative_to(mount)}
    return kinds.get(max(kinds, key=len, default=""), "unknown")


def _mounts() -> list[tuple[str, str]]:
    found: list[tuple[str, str]] = []
    if sys.platform == "darwin":
        import psutil

        found += [(one.mountpoint, one.fstype) for one in psutil.disk_partitions(all=True)]
    elif sys.platform != "win32":
        for line in MOUNTS.read_bytes().splitlines():
            _, escaped, kind, *_ = os.fsdecode(line).split(" ")
            found.append((re.sub(r"\\([0-7]{3})", lambda one: chr(int(one[1], 8)), escaped), kind))
    return found


def temporary_directory_of(path: Path) -> Path | None:
    """Return the temporary directory that contains the resolved `path`, if there is one."""
    # `tempfile.gettempdir` returns only one of these, and falls back to the working directory.
    usual = "/tmp", "/var/tmp"  # noqa: S108 - nothing is created
    names = filter(None, (*usual, *map(os.environ.get, ("TMPDIR", "TEMP", "TMP"))))
    return next(filter(path.is_relative_to, (Path(name).resolve() for name in names)), None)


def is_read_only(path: Path) -> bool:
    """Whether the file system is known to be mounted read-only."""
    if sys.platform == "win32":
        return False
    return bool(os.statvfs(path).f_flag & os.ST_RDONLY)
