"""The Server-Sent Events format, and positions in a stream."""

import sys
from typing import NamedTuple, Self

from folkmoot.gateway.problems import Problem
from folkmoot.gateway.values import dumps

HEARTBEAT = b": heartbeat\n\n"
_RETRY_MS = 1000
_ALL = sys.maxsize


class Position(NamedTuple):
    """An event ID. It depends only on the Raft log, so it means the same on every gateway."""

    revision: int
    ordinal: int = _ALL
    """How many events of `revision` the reader has seen. The default means all of them."""

    @classmethod
    def parse(cls, text: str) -> Self:
        """Read a validated `Last-Event-ID`."""
        return cls(*map(int, text.split("-")))

    def next(self, revision: int) -> "Position":
        """Return the position of the following event, which has this revision."""
        return Position(revision, self.ordinal + 1 if revision == self.revision else 1)

    def __str__(self) -> str:
        return str(self.revision) if self.ordinal == _ALL else f"{self.revision}-{self.ordinal}"


def encode_event(kind: str, position: Position, data: dict[str, object]) -> bytes:
    """Return one event, with its revision added to the data."""
    head = f"id: {position}\nevent: {kind}\ndata: ".encode()
    return head + dumps({**data, "revision": position.revision}) + b"\n"


def encode_problem(problem: Problem) -> bytes:
    """Return the `problem` event that ends a failed stream.

    The event has no ID, so a reader that reconnects resumes after the last ordinary event.
    """
    retry = b"retry: %d\n" % _RETRY_MS if problem.is_temporary else b""
    return retry + b"event: problem\ndata: " + dumps(problem.document) + b"\n"
