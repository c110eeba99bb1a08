"""The name and role of every file in a data directory.

Names are relative to the directory, and use "/" on every system. They are part of the stored
format, so none may change. docs/internals/storage.md describes the contents of the files.

Clients import this module, so it must not import any other part of Folkmoot.
"""

from __future__ import annotations

import os

LOCK = "LOCK"
"""Locked by the process that uses the directory. It contains that process's ID and host."""
MANIFEST = "MANIFEST"
"""Lists the files of the log and the snapshot. A directory is initialized once this exists."""
HARD_STATE = "hard_state"
"""Raft's current term and vote."""
KNOWN_FAULTS = "known_faults"
"""The state machine calls that an operator has quarantined."""
APPLIED = "applied"
"""How far this member has applied its log, and which calls failed."""
OUTCOMES = "outcomes"
"""What the entries after the snapshot did. Only a server with custom machines writes it."""
TAIL_MARKER_PREFIX = "unsynced."
"""Followed by a term whose last entries may have been acknowledged without a sync."""

CLOCK = "clock"
"""Relates log time to the host's clocks. See `server/downtime.py`."""

LOG_DIR = "log"
"""The segments of the log."""
SNAPSHOT_DIR = "prefix"
"""The files of the snapshot, which replaces a prefix of the log."""
INCOMING_DIR = "incoming"
"""A snapshot that is being received from another member."""
INCOMING_TABLE = f"{INCOMING_DIR}/TABLE"
"""Lists the files of the snapshot that is being received."""
RESCUE_DIR = "rescue"
"""Earlier snapshots and compacted log, from which a past state can be rebuilt."""
SAVED_DIR_PREFIX = "saved-"
"""Starts the name of a complete data directory, which a sole server writes at its stop if its log
was removed or replaced. Only an operator reads or deletes it.
"""
SHARED_DIR = ".shared"
"""The sockets, locks and server log of `shared://`, but no data. See `shared/layout.py`."""
SERVER_LOG = f"{SHARED_DIR}/server.log"
"""The background server's messages. Earlier ones are in a file with the suffix ".1"."""
GIT_IGNORE = ".gitignore"
"""Keeps a store out of git. It is written only into an empty directory."""

# A file that is replaced atomically is first written under one of these names.
NEW_MANIFEST = f"{MANIFEST}.new"
NEW_KNOWN_FAULTS = f"{KNOWN_FAULTS}.new"
NEW_OUTCOMES = f"{OUTCOMES}.new"
NEW_SEGMENT = f"{LOG_DIR}/segment.new"
NEW_INCOMING_TABLE = f"{INCOMING_TABLE}.new"
NEW_RESCUE_FILE = f"{RESCUE_DIR}/manifest.new"

# Regular expressions for the names within the subdirectories.
DATA_FILE_PATTERN = r"\d{10,}\.(seg|items|state)"
"""A log segment or snapshot file, named by its ID. The rescue folder has hard links to these."""
INCOMING_FILE_PATTERN = r"\d+-\d{10,}-[0-9a-f]{8}\.(part|whole)|TABLE(\.new)?"
"""A partly or fully received file, named by its origin, ID and checksum, or the table of them."""
FAULT_MANIFEST_PATTERN = r"(0|[1-9]\d*)\.manifest"
"""The manifest of a restore point that is kept for a broken resource, named by its index."""
PAST_MANIFEST_PATTERN = r"(0|[1-9]\d*)-[0-9a-f]{8}\.past"
"""The manifest of an earlier snapshot, named by its index and a label of its encryption key."""
PAST_LOG_PATTERN = r"(\d{10,})-(\d{10,})-([0-9a-f]{8})\.part"
"""A part of the compacted log, named by its first index, last index and key label."""

ESSENTIAL = (MANIFEST, HARD_STATE, LOG_DIR)
"""Every initialized directory has all of these, so any of them identifies a damaged one."""
OPENED_AT_STARTUP = (LOCK, MANIFEST, HARD_STATE, APPLIED, OUTCOMES)
"""A server needs read and write access to these, and to the files that the manifest lists."""
NEEDED_FOR_REPLAY = (HARD_STATE, KNOWN_FAULTS, APPLIED, OUTCOMES)
"""A copy of the directory includes these, besides the manifest and the files that it lists."""
WRITTEN_BY_RESTORE = (LOCK, *ESSENTIAL, NEW_MANIFEST, SNAPSHOT_DIR, GIT_IGNORE)
"""The top-level names that a restore creates, and may remove after an interrupted attempt."""


def is_data_directory(root: str | os.PathLike[str]) -> bool:
    """Whether a server or a restore has initialized `root`. Raises OSError if access is denied."""
    from pathlib import Path  # slow to import, and a starting server needs only the names

    return Path(root, MANIFEST).exists()
