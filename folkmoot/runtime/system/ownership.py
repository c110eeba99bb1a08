"""Who owns a file and who may use it: user IDs and modes, or access lists on Windows."""

from __future__ import annotations

import os
import shlex
import stat
import sys
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from folkmoot.runtime.system import disk

if sys.platform == "win32":
    from folkmoot.runtime.system import _windows

_ADMINISTRATORS, _EVERYONE = "S-1-5-32-544", "S-1-1-0"


def current_user() -> str:
    """Name this process's user, for a message."""
    if sys.platform == "win32":
        return f"user {_windows.user_sid()}"
    return f"uid {os.geteuid()}"


def is_root() -> bool:
    """Whether this process runs as root, whom file permissions do not restrict."""
    return sys.platform != "win32" and os.geteuid() == 0


def other_owner(path: disk.StrPath) -> str | None:
    """Name the owner of a file, or return None if that is this process's user.

    On Windows, a file of the Administrators group also counts as this user's.
    """
    if sys.platform == "win32":
        sid = _windows.owner_sid(os.fspath(path))
        if sid in (None, _EVERYONE):
            return "everyone (a FAT or exFAT drive has no owners: use an NTFS drive)"
        # What an elevated process creates belongs to the administrators, who may do anything.
        return None if sid in (_windows.user_sid(), _ADMINISTRATORS) else f"user {sid}"
    uid = os.stat(path).st_uid
    return None if uid == os.geteuid() else f"uid {uid}"


def is_own_directory(path: disk.StrPath) -> bool:
    """Whether this is a directory of this process's user, and not a link to one."""
    found = os.lstat(path)
    if sys.platform == "win32" and found.st_reparse_tag == stat.IO_REPARSE_TAG_MOUNT_POINT:
        return False
    return stat.S_ISDIR(found.st_mode) and not other_owner(path)


def can_write_in(directory: Path) -> bool:
    """Whether this process may create files in `directory`. Ignores Windows access lists."""
    return os.access(directory, os.W_OK | os.X_OK, effective_ids=sys.platform != "win32")


def make_private(directory: Path) -> None:
    """Deny other users access to a directory."""
    if sys.platform == "win32":
        _windows.make_private(str(directory))
    elif directory.stat().st_mode & 0o777 != 0o700:
        directory.chmod(0o700)


def is_open_to_all(mode: int) -> bool:
    """Whether a file's mode gives all users access. Always False on Windows."""
    return sys.platform != "win32" and bool(mode & stat.S_IRWXO)


def open_inheriting(path: Path, flags: int) -> int:
    """Open a file, or create it with mode 0600. If root creates it, it gets its directory's owner.

    An existing file keeps its owner, because the name could be a link to any file.
    """
    if sys.platform != "win32" and flags & os.O_CREAT and os.geteuid() == 0:
        try:
            handle = os.open(path, flags | os.O_EXCL, 0o600)
        except FileExistsError:
            if flags & os.O_EXCL:
                raise
        else:
            inherit_owner(handle, path.parent)
            return handle
    return disk.open_file(path, flags)


def inherit_owner(handle: int, directory: Path) -> None:
    """As root, give a new file or subdirectory to the owner of `directory`."""
    if sys.platform != "win32" and os.geteuid() == 0:
        with suppress(OSError):  # some file systems and containers do not allow it
            owner = directory.stat()
            if owner.st_uid != 0:
                os.fchown(handle, owner.st_uid, owner.st_gid)


def keep_owner(paths: Iterable[Path], like: Path) -> None:
    """As root, give files to the owner of a data directory, whose server runs as that user."""
    owner = like.stat()
    if sys.platform != "win32" and os.geteuid() == 0 and owner.st_uid != 0:
        for path in paths:
            os.chown(path, owner.st_uid, owner.st_gid, follow_symlinks=False)


def copy_access(old: Path, new: Path) -> None:
    """Give `new` the owner, group and mode of `old`, or its access list. Raises OSError."""
    if sys.platform == "win32":
        _windows.copy_access_list(str(old), str(new))
    else:
        found = old.stat()
        os.chown(new, found.st_uid, found.st_gid)
        new.chmod(stat.S_IMODE(found.st_mode))


def approximate_access(old: Path, new: Path, descriptor: int) -> None:
    """Like `copy_access`, as far as this user may. `descriptor` is open on `new`."""
    if sys.platform == "win32":
        with suppress(OSError):
            copy_access(old, new)
        return
    found = old.stat()
    mode = found.st_mode & 0o777
    with suppress(OSError):
        os.fchown(descriptor, -1, found.st_gid)
    if os.fstat(descriptor).st_gid != found.st_gid:
        mode &= 0o707 | mode << 3  # the new group gets no more access than other users
    os.fchmod(descriptor, mode)
    with suppress(OSError):  # only root can change a file's owner
        os.fchown(descriptor, found.st_uid, -1)


def permission_advice(denied: Path, root: Path) -> str:
    """Explain why this process cannot use `denied`, a path in or above the directory `root`."""
    if sys.platform == "win32":
        return f"close programs that have {denied} open, and check that this user may change it"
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
    # The directory `root` may already exist below one that this process cannot enter, so do not
    # advise creating it.
    if not os.access(nearest, os.X_OK, effective_ids=True):
        return f"{problem}: run as that user, or give uid {me} access to {nearest}"
    create = f"install -d -o {me} {shlex.quote(str(root))}"
    return f"{problem}: run as that user, or create the directory with `{create}` as root"


def transfer_advice(directory: Path) -> str:
    """Explain how to make this process's user the owner of a directory and its contents."""
    if sys.platform == "win32":
        return f'run `takeown /r /f "{directory}"` as an administrator'
    return f"run `chown -R {os.geteuid()} {shlex.quote(str(directory))}` as root"


def secret_advice(denied: Path) -> str:
    """Explain how to let this process, but not every user, read a file."""
    if sys.platform == "win32":
        return f"allow {current_user()} to read it"
    nearest = next(one for one in (denied, *denied.absolute().parents) if os.path.exists(one))
    where, mode = shlex.quote(str(nearest)), "750" if nearest.is_dir() else "640"
    return (
        f"{nearest} belongs to uid {nearest.stat().st_uid}, and this process runs as "
        f"{current_user()}: run `chgrp {os.getegid()} {where} && chmod {mode} {where}` as root"
    )
