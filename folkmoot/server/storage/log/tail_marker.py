"""The empty file `unsynced.TERM`: entries of that term may have been acknowledged and then lost.

A server that finds the marker of its last term skips the indexes that those entries may have used
(see docs/internals/unsynced.md). Removing a marker needs no sync: if it reappears after a crash,
the server at worst skips more indexes.
"""

from __future__ import annotations

from folkmoot.core.errors import StorageFull
from folkmoot.runtime import data_layout
from folkmoot.server.storage.disk.files import Files

TAIL_ENTRIES_MAX = 1024
"""The maximum number of entries that may be acknowledged before they are durable."""
SKIPPED_INDEXES = 4096
"""How many indexes are skipped after a possible loss of unsynced entries.

This exceeds the indexes and fencing tokens that they can have used, and is part of the storage
format.
"""


class TailMarker:
    """Creates and removes the markers of one directory."""

    def __init__(self, files: Files) -> None:
        self._files = files
        self.own_term = 0
        """The last term for which this object has made a marker durable, or 0."""

    def exists(self, term: int) -> bool:
        """Whether the directory has a marker for this term."""
        return f"{data_layout.TAIL_MARKER_PREFIX}{term}" in self._files.list()

    def try_create(self, term: int) -> bool:
        """Create a durable marker. Return False if the disk is full or the file already exists."""
        if self.exists(term):
            return False  # an earlier sync failed, and a retry could report a false success
        try:
            self._files.create(name := f"{data_layout.TAIL_MARKER_PREFIX}{term}")
            self._files.sync(name)
            self._files.release(name)
            self._files.sync_dir()
        except StorageFull:
            return False
        self.own_term = term
        return True

    def remove_all(self) -> None:
        """Remove the markers of all terms."""
        for name in self._files.list():
            if (
                name.startswith(data_layout.TAIL_MARKER_PREFIX)
                and name.removeprefix(data_layout.TAIL_MARKER_PREFIX).isdecimal()
            ):
                self._files.unlink(name)
