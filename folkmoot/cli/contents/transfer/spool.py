"""Temporary storage for the validated entries of an import.

An on-disk SQLite table finds duplicates and sorts keys in bounded memory. The input is read only
once, so pipes work, and what is written is exactly what was validated.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager

from folkmoot.core.config import LimitsConfig
from folkmoot.core.errors import StorageError, UsageError
from folkmoot.primitives.maps.map_entries import RawEntry


class Spool:
    """Entries by section number and key."""

    def __init__(self, database: sqlite3.Connection) -> None:
        self._execute = database.execute
        self._execute(
            "CREATE TABLE entries (section, key, line, ttl, expires_at, data,"
            " PRIMARY KEY (section, key))"
        )

    def add(self, section: int, line: int, entry: RawEntry) -> None:
        """Store an entry. Raises UsageError for a duplicate key."""
        row = section, entry.key.encode(), line, entry.ttl, entry.expires_at, entry.data
        try:
            self._execute("INSERT INTO entries VALUES (?, ?, ?, ?, ?, ?)", row)
        except sqlite3.IntegrityError:
            first = self.line_of(section, entry.key)
            raise UsageError(f"this repeats the entry on line {first}: remove one") from None

    def contains(self, section: int, key: str) -> bool:
        """Return whether a section has this key."""
        query = "SELECT 1 FROM entries WHERE section = ? AND key = ?"
        return self._execute(query, (section, key.encode())).fetchone() is not None

    def line_of(self, section: int, key: str) -> int:
        """Return the line of a stored entry."""
        query = "SELECT line FROM entries WHERE section = ? AND key = ?"
        return int(self._execute(query, (section, key.encode())).fetchone()[0])

    def entries(self, section: int) -> Iterator[RawEntry]:
        """Iterate over a section's entries in key order."""
        query = "SELECT key, data, ttl, expires_at FROM entries WHERE section = ? ORDER BY key"
        return (RawEntry(key.decode(), *rest) for key, *rest in self._execute(query, (section,)))

    def oversized(self, section: int, limits: LimitsConfig) -> Iterator[tuple[int, RawEntry]]:
        """Yield the line and entry of each key or value that exceeds the cluster's limits."""
        rows = self._execute(
            "SELECT line, key, data, ttl, expires_at FROM entries"
            " WHERE section = ? AND (length(key) > ? OR length(data) > ?)",
            (section, limits.key_bytes_max, limits.value_bytes_max),
        )
        return ((line, RawEntry(key.decode(), *rest)) for line, key, *rest in rows)


@contextmanager
def open_spool() -> Iterator[Spool]:
    """Create a spool in a private file that does not outlive the process."""
    try:
        with closing(sqlite3.connect("")) as database:
            yield Spool(database)
    except sqlite3.OperationalError as error:
        raise StorageError(
            f"cannot write the import's temporary file ({error}): set TMPDIR to a directory with "
            "more free space"
        ) from error
