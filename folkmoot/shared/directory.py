"""Validating and creating a shared directory."""

from __future__ import annotations

import os
from pathlib import Path

from folkmoot.core.errors import StorageError
from folkmoot.core.storage.layout import is_data_directory
from folkmoot.shared.layout import Layout
from folkmoot.system import disk, ownership, volumes


def validate(root: str) -> None:
    """Raise StorageError unless this process can share `root`, or create it. Changes nothing."""
    path = Path(os.path.realpath(root))
    nearest = next(one for one in (path, *path.parents) if os.path.exists(one))
    if not nearest.is_dir():
        problem = f"{nearest} is not a directory; choose another path"
    elif (kind := volumes.file_system(nearest)) in volumes.UNSHAREABLE:
        problem = (
            f"it is on a network file system ({kind}); use a local disk, or run `folkmoot server` "
            "and connect with folkmoot://HOST"
        )
    elif nearest == path and (owner := ownership.other_owner(path)):
        problem = (
            f"it belongs to {owner}, and this process runs as {ownership.current_user()}; run as "
            f"the owner, or use a new subdirectory, such as shared://{Path(root, 'folkmoot')}"
        )
    elif not ownership.can_write_in(nearest):
        problem = f"{nearest} is read-only for this process; choose a writable directory"
    else:
        return
    raise StorageError(f"cannot share {root}: {problem}")


def has_data(root: str) -> bool:
    """Whether a server has initialized the directory."""
    return is_data_directory(root)


def require_data(root: str) -> None:
    """Raise StorageError unless `root` is an existing data directory."""
    if not has_data(root):
        raise StorageError(f"there is no Folkmoot data directory at {root}: check the path")


def create(layout: Layout) -> None:
    """Create the directory and its private subdirectory, if they are missing."""
    root, private = Path(layout.root), Path(layout.path)
    root.mkdir(mode=0o700, parents=True, exist_ok=True)
    if not any(root.iterdir()):
        ownership.make_private(root)
    private.mkdir(mode=0o700, exist_ok=True)
    if not ownership.is_own_directory(private):
        validate(layout.root)  # the file system may assign owners itself
        raise StorageError(f"{private} is not a directory of {ownership.current_user()}: remove it")
    ownership.make_private(private)


def sync_parents(root: str) -> None:
    """Make a new directory's path durable. The client that created it may have died since."""
    path = Path(root).resolve()
    for parent in path.parents:
        if parent.stat().st_dev != path.stat().st_dev or not os.access(parent, os.R_OK | os.W_OK):
            break
        disk.sync_directory(parent)
