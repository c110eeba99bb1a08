"""Finds how far the log of a replaced cluster reached, so that the new one can start after it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

from folkmoot.core.errors import DirectoryLocked, StorageError, UsageError
from folkmoot.runtime import data_layout
from folkmoot.server.offline.reporter import Reporter
from folkmoot.server.offline.verification import verify_directory
from folkmoot.server.storage.disk.files import DirectoryFiles
from folkmoot.server.storage.examination import Examination
from folkmoot.server.storage.keyring import Keyring


def last_index(reporter: Reporter, directory: Path, keyring: Keyring) -> int:
    """Return the highest log index of which a data directory has evidence, even if it is damaged.

    Raises UsageError if there is none or its server is running, and KeyMissing without its key.
    """
    # The newer data may be one level down: after a second `mv data data.old`, after a recovery on
    # a mount point, or in the copy that a server saves when it loses its files.
    nested = sorted(one.parent for one in directory.glob(f"*/{data_layout.MANIFEST}"))
    index = max(_examine(reporter, one, keyring) for one in (directory, *nested))
    if not index:
        raise UsageError(
            f"{directory} has no readable log: pass --after another data directory of the cluster "
            "that you are replacing, or its last log index"
        )
    return index


def _examine(reporter: Reporter, directory: Path, keyring: Keyring) -> int:
    with closing(DirectoryFiles(directory, keyring)) as files:
        _refuse_running(files, directory)
        found = verify_directory(reporter, f"reading {directory}", files)
    index = max([found.applied_index, *_indexes(found)])
    if index and found.is_damaged:
        reporter.notice(
            f"{directory} is damaged, so its log may have continued after index {index}: the bump "
            "must cover those entries"
        )
    return index


def _refuse_running(files: DirectoryFiles, directory: Path) -> None:
    try:
        if (directory / data_layout.LOCK).exists():
            files.lock()
    except DirectoryLocked:
        raise UsageError(
            f"--after {directory} is in use, so its log can still grow: stop its server and "
            "clients first"
        ) from None
    except StorageError:
        pass  # a directory that cannot be locked can still be examined


def _indexes(found: Examination) -> Iterator[int]:
    if found.manifest is not None:
        yield found.manifest.compaction.index
    for one in found.segments:
        yield one.entry.first_index - 1 if one.segment is None else one.segment.last_index
