"""The golden data directories, as disks in memory."""

from __future__ import annotations

from array import array
from typing import Any

import attrs

from folkmoot.core.protocol.batch import COMMANDS_HEADER, Batch, Group, Kind, encode_batch
from folkmoot.core.protocol.codec import pack
from folkmoot.core.protocol.snapshot_data import Frozen, Ledger, Parts, RecordKey
from folkmoot.server.storage.log_store import LogStore
from tests.support.storage.faulty_files import FaultyFiles
from tests.support.storage.harness import SMALL, Log, batch, batches
from tests.support.storage.history import trim


def golden_disk() -> dict[str, bytes]:
    """Build a disk that covers the log format: two terms, a roll-over, a truncation and a mark."""
    files = FaultyFiles()
    log = Log(files)
    log.commit([batch(1, count=3), *batches(4, 6)], term=1, vote=2)
    log.commit(batches(6, 7, 3), term=3, truncate_after=5)
    log.commit([batch(8, 3)])
    log.store.close()
    return files.contents()


def golden_compacted_disk() -> dict[str, bytes]:
    """Build a disk that covers the snapshot format, with wholly and partly superseded entries."""
    files = FaultyFiles()
    log = Log(files, attrs.evolve(SMALL, compaction_dead_share=0.9))
    named = [["a", "map", 1, {}], "set", [["k1"]]]
    many = [1, "many", [["k2", "k3", "k4"]]]
    log.commit(
        [commands(1, 10, 3, named, many, [1, "set", [["k5"]]], [1, "remove", [["k5"]]])], term=1
    )
    ledger = Ledger(array("Q", [1, 3]), {2: 3}, array("Q", [3]), Parts(), {1: 1}, [])
    records: dict[RecordKey, bytes | None] = {
        (3, 3): b"a session",
        (2, 1): b"the map",
        (1, 0): b"the core",
        (4, 0): b"members",
    }
    compacted(log.store, Frozen(4, 10, ledger, records, trim))
    log.commit(
        [commands(5, 1010, 5_000_000_000, *([1, "set", [[key]]] for key in ("k3", "k1", "k6")))]
    )
    ledger = Ledger(array("Q", [5, 6, 7]), {}, array("Q", [1]), Parts([(2, 1)]), {}, [])
    compacted(log.store, Frozen(7, 1010, ledger, {(1, 0): b"the core, later", (3, 3): None}, trim))
    log.store.trim(4)
    log.store.sweep()
    log.commit([commands(8, 1011, 3, [1, "set", [["k7"]]])])
    log.store.close()
    return files.contents()


def commands(first: int, time: int, session: int, *operations: list[Any]) -> Batch:
    payload = COMMANDS_HEADER.pack(session, 1, 0, 0) + pack(list(operations))
    return encode_batch(1, first, time, [Group(Kind.COMMANDS, len(operations), payload)])


def compacted(store: LogStore, frozen: Frozen) -> None:
    store.roll()
    compaction = store.compact([frozen])
    for _ in compaction.steps():
        pass
    store.install(compaction)


COMPACTED = (
    [(1, 0, b"the core, later"), (2, 1, b"the map")],
    [
        (2, 10, 3, 1, ["many", [["k2", "k3", "k4"]]], (0, 2)),
        (5, 1010, 5_000_000_000, 1, ["set", [["k3"]]], (0,)),
        (6, 1010, 5_000_000_000, 1, ["set", [["k1"]]], (0,)),
        (7, 1010, 5_000_000_000, 1, ["set", [["k6"]]], (0,)),
    ],
)


def as_text(data: bytes) -> str:
    """Hex, sixteen bytes a line, with runs of zeros left out: to be read in a diff."""
    lines = []
    for at in range(0, len(data), 16):
        line = data[at : at + 16]
        if line.strip(b"\0"):
            lines.append(f"{at:06x}  {line.hex(' ')}\n")
    return "".join(lines) + f"{len(data):06x}  end\n"


def from_text(text: str) -> bytes:
    *lines, end = text.splitlines()
    data = bytearray(int(end.split()[0], 16))
    for line in lines:
        at, _, hexes = line.partition("  ")
        data[int(at, 16) : int(at, 16) + 16] = bytes.fromhex(hexes)
    return bytes(data)
