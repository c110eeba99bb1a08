"""An append-only file of events, shared by all processes of one run.

Times come from the host's monotonic clock, so they are comparable between processes.
"""

import json
import os
import time
from collections import defaultdict
from contextlib import contextmanager
from types import SimpleNamespace

NAME = "journal.jsonl"


def record(kind, **fields):
    """Append an event to the journal in the working directory, with a single write."""
    event = {"kind": kind, "pid": os.getpid(), "time": time.monotonic(), **fields}
    with open(NAME, "ab", buffering=0) as file:
        file.write(json.dumps(event).encode() + b"\n")


@contextmanager
def proving(name, grant):
    """Record that a grant was still valid when the block began, unless the block raises."""
    began = time.monotonic()
    yield
    record("valid", name=name, token=grant.token, began=began)


class Journal:
    """Reads a journal as it grows."""

    def __init__(self, directory):
        self._path, self._offset, self._events = directory / NAME, 0, defaultdict(list)
        self._path.touch()

    def events(self, kind, after=0.0, **fields):
        """Return the events of one kind that are later than `after` and have these fields."""
        with self._path.open("rb") as file:
            file.seek(self._offset)
            *lines, _unfinished = file.read().split(b"\n")
        for line in lines:
            self._offset += len(line) + 1
            # A killed process can leave the start of an event in front of the next one.
            event = SimpleNamespace(**json.loads(line[line.rindex(b'{"kind"') :]))
            self._events[event.kind].append(event)
        recent = (one for one in self._events[kind] if one.time > after)
        return [one for one in recent if fields.items() <= vars(one).items()]
