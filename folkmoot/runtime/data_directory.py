"""The checks that both clients and servers make when they open a data directory."""

from __future__ import annotations

import os
from contextlib import suppress
from functools import lru_cache

from folkmoot.core.errors import ConfigError, StorageError
from folkmoot.core.util.parsing import parse_boolean
from folkmoot.runtime import data_layout, loggers
from folkmoot.runtime.system import volumes

EXCLUSIVE_VARIABLE = "FOLKMOOT_STORAGE_EXCLUSIVE_VOLUME"


def warn_of_saved_copies(root: str) -> None:
    """Warn, once in each process, of each copy that a server saved after losing its files."""
    with suppress(OSError):  # the directory may be new, and opening it reports any other error
        for name in sorted(os.listdir(root)):
            path = os.path.join(root, name)
            if name.startswith(data_layout.SAVED_DIR_PREFIX) and data_layout.is_data_directory(
                path
            ):
                _warn_of_saved_copy(os.path.realpath(path))


@lru_cache(maxsize=64)
def _warn_of_saved_copy(path: str) -> None:
    loggers.general.warning(
        "an earlier server saved a copy of its data, because its files were removed or replaced. "
        "The copy may have writes that the data directory lacks: `folkmoot snapshot save FILE "
        "--data %s` turns it into a backup. Move or delete the copy to end this warning",
        path,
        extra={"folkmoot_event": "file_system"},
    )


def require_working_locks(root: str | os.PathLike[str], *, is_exclusive: bool) -> None:
    """Raise StorageError if file locks may not keep a second server out of a data directory.

    `root` need not exist. `is_exclusive` is the setting `storage.exclusive_volume`.
    """
    if not is_exclusive and volumes.is_doubtful(kind := volumes.file_system(root)):
        raise StorageError(
            f"{root} is on a network or FUSE file system or a folder shared with a virtual machine "
            f"({kind}), whose locks may not keep two servers from overwriting each other's data. "
            "Move it to a local disk or, in Docker, to a named volume, for every process that "
            "uses it. Several hosts need `folkmoot server` and folkmoot://HOST. If only this "
            f"machine uses the volume, as under Kata Containers, set {EXCLUSIVE_VARIABLE}=true"
        )


def is_volume_exclusive() -> bool:
    """Return `storage.exclusive_volume` as the environment sets it. Raises ConfigError."""
    text = os.environ.get(EXCLUSIVE_VARIABLE, "false")
    try:
        return parse_boolean(text)
    except ValueError as error:
        raise ConfigError(f"{EXCLUSIVE_VARIABLE} is {text!r}: {error}") from None
