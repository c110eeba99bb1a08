"""The compacted log in the rescue folder, as files named `FIRST-LAST-KEY.part`.

A part holds the entries from FIRST to LAST, as one or more whole segments in their original bytes.
It begins as a hard link to a sealed segment. Small parts are later concatenated, so the number of
files does not depend on how often a segment is sealed. KEY is the start of the encryption key's ID.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from folkmoot.core.protocol.batch import Batch
from folkmoot.runtime import data_layout
from folkmoot.server.storage.disk.files import Files
from folkmoot.server.storage.log.segment import HEADER_BYTES, Segment, corrupt, read_records

_NAME = re.compile(data_layout.PAST_LOG_PATTERN)


class Part(NamedTuple):
    """One file of compacted log."""

    first_index: int
    last_index: int
    key: str

    @property
    def name(self) -> str:
        """The file's name within the folder."""
        return f"{self.first_index:010d}-{self.last_index:010d}-{self.key}.part"


def key_label(key_id: str) -> str:
    """Return the short form of a key ID for file names, or eight zeros if there is no key."""
    return key_id[:8] or "0" * 8


def parts_up_to(names: Iterable[str], index: int) -> list[Part]:
    """Return the longest contiguous run of parts that ends at `index`, oldest first.

    If a crash left both a concatenated part and its sources, the concatenated part is used.
    """
    matches = filter(None, map(_NAME.fullmatch, names))
    parts = sorted((Part(int(one[1]), int(one[2]), one[3]) for one in matches), reverse=True)
    ending_at = {part.last_index: part for part in parts}
    run = []
    while (part := ending_at.pop(index, None)) is not None:
        run.append(part)
        index = part.first_index - 1
    return run[::-1]


def batches_in(files: Files, part: Part, data: bytes, where: str) -> Iterator[Batch]:
    """Verify and decode the bytes of a part. Raises StorageCorrupt or KeyMissing."""
    offset, index = 0, part.first_index
    while index <= part.last_index:
        segment = Segment.decode(data[offset : offset + HEADER_BYTES], where, files.keyring)
        start, offset = offset + HEADER_BYTES, segment.end_of_records(data, offset + HEADER_BYTES)
        for batch in read_records(data[start:offset], segment, HEADER_BYTES, where, segment.tag):
            if batch.first_index != index:
                raise corrupt(where, start, f"expected entry {index}, not {batch.first_index}")
            yield batch
            index = batch.last_index + 1
