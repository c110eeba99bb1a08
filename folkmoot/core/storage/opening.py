"""The steps of opening a data directory that clients take too, without loading the storage code.

A process warns of an unreliable file system, and maintains the files that control whether downtime
counts. Those files hold no data: without them, durations pause while no server runs. Releases up to
0.5.0 ignore them. They are not in the log, because a server needs them to begin its term, before it
has applied the log.
"""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import lru_cache
from pathlib import Path
from typing import TypeVar

from folkmoot.core.diagnostics import loggers
from folkmoot.core.errors import StorageError
from folkmoot.core.storage import layout
from folkmoot.system import disk, volumes
from folkmoot.system.ownership import open_inheriting

T = TypeVar("T")


@asynccontextmanager
async def opened(
    root: str, server: AbstractAsyncContextManager[T], *, count_downtime: bool
) -> AsyncIterator[T]:
    """Enter `server`. Turn on `count_downtime` if requested, or else warn of delayed durations."""
    warn_of_saved_copies(root)
    if count_downtime:
        _enable_counting(root)  # so that the downtime that ends now counts too
    async with server as entered:
        if count_downtime:
            _enable_counting(root)  # the directory may be new
        _report_delay(root)
        try:
            yield entered
        finally:
            _report_delay(root)  # the server may not have applied its log at the first check


def _enable_counting(root: str) -> None:
    """Turn counting on durably, if `root` is a data directory by now. Raises StorageError."""
    path = Path(root, layout.COUNT_DOWNTIME)
    if os.path.exists(path) or not os.path.exists(Path(root, layout.MANIFEST)):
        return
    try:
        os.close(open_inheriting(path, os.O_WRONLY | os.O_CREAT))
        disk.sync_directory(root)
    except OSError as error:
        raise StorageError(
            f"count_downtime cannot create {path} ({error.strerror}): check the directory's "
            "permissions and free space"
        ) from error


def _report_delay(root: str) -> None:
    """Warn if downtime has delayed a duration, unless any process has done so before."""
    if os.path.exists(Path(root, layout.COUNT_DOWNTIME)):
        return
    try:
        Path(root, layout.DOWNTIME_UNREPORTED).rename(Path(root, layout.DOWNTIME_REPORTED))
    except OSError:
        return
    loggers.general.warning(
        "a TTL, delay or rate limit in %s was paused while no process had the directory open. To "
        "count that time, pass count_downtime=True to open() or set "
        "FOLKMOOT_CLIENT_COUNT_DOWNTIME=true. This warning appears once per directory",
        root,
        extra={"folkmoot_event": "downtime"},
    )


def warn_of_saved_copies(root: str) -> None:
    """Warn, once in each process, of each copy that a server saved after losing its files."""
    with suppress(OSError):  # the directory may be new, and opening it reports any other error
        for name in sorted(os.listdir(root)):
            path = os.path.join(root, name)
            if name.startswith(layout.SAVED_DIR_PREFIX) and layout.is_data_directory(path):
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


@lru_cache(maxsize=64)
def warn_if_doubtful(root: str) -> None:
    """Warn, once in each process, if a data directory's locks or syncs may not work."""
    if (kind := volumes.file_system(root)) in volumes.DOUBTFUL:
        loggers.general.warning(
            "%s is on a %s file system, where locks may not exclude other hosts or containers and "
            "syncs may not reach the disk: use a local disk or a named volume",
            root,
            kind,
            extra={"folkmoot_event": "file_system"},
        )
