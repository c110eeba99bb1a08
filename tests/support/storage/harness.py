"""Shared helpers for storage tests: batches, instrumented disks and a log wrapper."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from random import Random

from folkmoot.core.config import StorageConfig
from folkmoot.core.protocol.batch import Batch, Group, Kind, encode_batch
from folkmoot.core.protocol.identity import Identity
from folkmoot.core.protocol.log_write import HardState, Write
from folkmoot.core.types import NodeId
from folkmoot.server.storage.disk.files import Files
from folkmoot.server.storage.log.segment import HEADER_BYTES, SUBDIR
from folkmoot.server.storage.log_store import LogStore
from tests.support.storage.faulty_files import FaultyFiles

Disk = Callable[[], Files]
"""A function that opens the same disk on every call."""
SMALL = StorageConfig(segment_bytes=4096)
OWNER = Identity(b"cluster-of-tests", NodeId(7), b"the first configuration")


def batch(index: int, term: int = 1, *, count: int = 1, size_bytes: int = 20) -> Batch:
    payload = bytes((index + at) % 251 for at in range(size_bytes))
    return encode_batch(term, index, index * 10, [Group(Kind.COMMANDS, count, payload)])


def batches(first: int, last: int, term: int = 1, *, size_bytes: int = 20) -> list[Batch]:
    return [batch(index, term, size_bytes=size_bytes) for index in range(first, last + 1)]


def open_log(
    files: Files, config: StorageConfig = SMALL, identity: Identity | None = OWNER
) -> LogStore:
    return LogStore.open(files, config, identity)


class Watched(FaultyFiles):
    """An in-memory disk that records writes to log segments, and released files."""

    def __init__(self) -> None:
        super().__init__()
        self.written: list[tuple[int, int]] = []
        """The (start, end) offsets of each write to a segment."""
        self.released: list[str] = []

    def write(self, name: str, offset: int, data: bytes) -> None:
        if name.startswith(SUBDIR):
            assert offset + len(data) <= self.size(name), "room is made before a write, not by it"
            self.written.append((offset, offset + len(data)))
        super().write(name, offset, data)

    def release(self, name: str) -> None:
        self.released.append(name)


def lose_power(files: FaultyFiles) -> None:
    """Lose all that was not synced."""
    files.crash(Random(0), survive=0.0)


def zero_end_of_log(files: Files, size_bytes: int) -> None:
    """Overwrite the last records of a closed log, as a bad block would."""
    name = f"{SUBDIR}/{files.list(SUBDIR)[-1]}"
    end = len(files.read(name).rstrip(b"\0"))
    start = max(end - size_bytes, HEADER_BYTES)
    files.write(name, start, bytes(end - start))
    files.release(name)


class Log:
    """Wraps a `LogStore`, and numbers its writes automatically."""

    def __init__(self, files: Files, config: StorageConfig = SMALL) -> None:
        self.store = open_log(files, config)
        self.number = 0

    def write(
        self,
        appended: Sequence[Batch] = (),
        *,
        term: int | None = None,
        vote: int | None = None,
        truncate_after: int | None = None,
    ) -> int:
        self.number += 1
        state = None if term is None else HardState(term, None if vote is None else NodeId(vote))
        self.store.write([Write(self.number, state, truncate_after, [*appended])])
        return self.number

    def commit(
        self,
        appended: Sequence[Batch] = (),
        *,
        term: int | None = None,
        vote: int | None = None,
        truncate_after: int | None = None,
    ) -> None:
        number = self.write(appended, term=term, vote=vote, truncate_after=truncate_after)
        assert self.store.sync() == number

    def all(self) -> list[Batch]:
        return list(self.store.batches())


class WatchedFiles(FaultyFiles):
    """An in-memory disk that records each (operation, file name), in order."""

    def __init__(self) -> None:
        super().__init__()
        self.done: list[tuple[str, str]] = []

    def _step(self, operation: str, name: str) -> None:
        super()._step(operation, name)
        self.done.append((operation, name))
