"""Verifies a data directory's files, and that its log is as long as the file `applied` proves."""

from __future__ import annotations

from contextlib import suppress

from folkmoot.core.config import StorageConfig
from folkmoot.core.errors import StorageError
from folkmoot.server.lost_entries import find_lost_entries
from folkmoot.server.offline.reporter import Reporter
from folkmoot.server.storage.disk.files import Files
from folkmoot.server.storage.examination import Examination, examine, size_bytes_of
from folkmoot.server.stored_members import read_store


def verify_directory(reporter: Reporter, title: str, files: Files) -> Examination:
    """Read the whole directory, without locking or changing it. Raises KeyMissing."""
    with reporter.progress(title, size_bytes_of(files)) as bar:
        for found in examine(files):
            bar.update(found.read_bytes)
    last = found.segments[-1].segment if found.segments else None
    if last is not None and last.last_index < found.applied_index:
        with suppress(StorageError):  # the damage that prevents opening is already listed
            if lost := read_store(files, StorageConfig(), find_lost_entries):
                # What looked like a torn tail is part of this damage.
                found.findings = [one for one in found.findings if one.file != last.name]
                found.add_finding(last.name, last.end, lost.advise(files.describe("")))
    return found
