"""What clients saw beyond the calls in the history: bodies, events and jobs, as lines of JSON."""

from __future__ import annotations

import json
import time
from collections import defaultdict
from pathlib import Path
from typing import Any

Note = dict[str, Any]
NotesByKind = defaultdict[str, list[Note]]


class Notes:
    """One file for all processes. A note is a single write, so it survives SIGKILL."""

    def __init__(self, directory: Path, author: str) -> None:
        self._path = directory / "notes.ndjson"
        self._file = self._path.open("ab", buffering=0)
        self._author = author
        self._read_bytes = 0
        self._by_kind: NotesByKind = defaultdict(list)

    def add(self, kind: str, **fields: object) -> None:
        note = {"kind": kind, "by": self._author, "at": time.monotonic(), **fields}
        self._file.write(json.dumps(note).encode() + b"\n")

    def read(self) -> NotesByKind:
        """Return the notes of all processes so far."""
        with self._path.open("rb") as file:
            file.seek(self._read_bytes)
            lines, newline, _ = file.read().rpartition(b"\n")
        self._read_bytes += len(lines) + len(newline)
        for note in map(json.loads, lines.splitlines()):
            self._by_kind[note["kind"]].append(note)
        return self._by_kind
