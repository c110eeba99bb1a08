"""The file `outcomes`, in which a server with custom machines records what its log entries did.

    file    version u8 | stamp 40 (zeros without encryption) | frame ...
    frame   size_bytes u32 | crc32 u32 of the rest | MessagePack

In an encrypted directory, each frame is an envelope (see `cipher.py`). The first frame is a header.
Each later frame is a list of records, and a record is a list that starts with a log index. Records
are in index order. `server/outcomes/` defines their other fields, and the header.

The file holds none of the store's data. Reading therefore stops at the first damaged frame, and a
missing file counts as empty.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Iterator, Sequence
from typing import Any

from folkmoot.core.errors import StorageFull
from folkmoot.core.protocol.codec import pack, unpack
from folkmoot.runtime import data_layout
from folkmoot.server.storage.cipher import PLAIN, STAMP_BYTES, Cipher
from folkmoot.server.storage.disk.files import Files, remove_if_present
from folkmoot.server.storage.keyring import KeyMissing

Record = Sequence[Any]

_VERSION = b"\x01"
_PURPOSE = b"folkmoot outcomes"
_FRAMES_AT = len(_VERSION) + STAMP_BYTES
_HEAD = struct.Struct("<II")
_FRAME_RECORDS = 1024
_MARK_BYTES = 1 << 14


class OutcomesFile:
    """Reads and writes the records. Use it from one thread.

    Call `replace` before the first `append`, and again after a write has failed. That gives the
    file a new salt, so no nonce is used twice.
    """

    def __init__(self, files: Files) -> None:
        self._files = files
        self._cipher = PLAIN
        self._end = 0
        self._marks: list[tuple[int, int]] = []
        """The first log index and the offset of some frames, so that reading can begin there."""

    @property
    def path(self) -> str:
        """The file's location, for messages."""
        return self._files.describe(data_layout.OUTCOMES)

    def read(self) -> tuple[Any, list[Record]]:
        """Return the header, or None if there is no valid one, and the records."""
        data = self._read_from(0)
        if len(data) < _FRAMES_AT or not data.startswith(_VERSION):
            return None, []
        stamp = data[len(_VERSION) : _FRAMES_AT]
        try:
            cipher = self._files.keyring.cipher(_PURPOSE, stamp, self.path) if any(stamp) else PLAIN
        except KeyMissing:  # the key was retired while no server maintained this file
            return None, []
        frames = _decode_frames(cipher, _FRAMES_AT, data[_FRAMES_AT:])
        return next(frames, None), [record for frame in frames for record in frame]

    def written_after(self, index: int) -> list[Record]:
        """Return the records after `index` that this object wrote, reading few of the others."""
        if not self._marks:
            return []
        offset = max((at for first, at in self._marks if first <= index), default=self._marks[0][1])
        frames = _decode_frames(self._cipher, offset, self._read_from(offset)[: self._end - offset])
        return [record for frame in frames for record in frame if record[0] > index]

    def replace(self, header: object, records: Sequence[Record], *, durably: bool) -> None:
        """Replace the file atomically. On a full disk, raise StorageFull and keep the old one."""
        files, cipher = self._files, self._files.keyring.new_cipher(_PURPOSE)
        data = bytearray(_VERSION + cipher.stamp.ljust(STAMP_BYTES, b"\0"))
        data += _encode_frame(cipher, len(data), header)
        marks = []
        for start in range(0, len(records), _FRAME_RECORDS):
            marks.append((records[start][0], len(data)))
            data += _encode_frame(cipher, len(data), records[start : start + _FRAME_RECORDS])
        remove_if_present(files, data_layout.NEW_OUTCOMES)
        try:
            files.create(data_layout.NEW_OUTCOMES)
            files.write(data_layout.NEW_OUTCOMES, 0, bytes(data))
            if durably:
                files.sync(data_layout.NEW_OUTCOMES)
        except StorageFull:
            remove_if_present(files, data_layout.NEW_OUTCOMES)
            raise
        files.rename(data_layout.NEW_OUTCOMES, data_layout.OUTCOMES)
        self._cipher, self._end, self._marks = cipher, len(data), marks
        # Open the file now, so that appending cannot fail if an operator deletes it.
        files.write(data_layout.OUTCOMES, 0, _VERSION)
        if durably:
            files.sync_dir()

    def append(self, records: Sequence[Record]) -> None:
        """Add records. They survive the process, and after `sync` also a power cut."""
        offset = self._end
        frame = _encode_frame(self._cipher, offset, records)
        self._files.write(data_layout.OUTCOMES, offset, frame)
        self._end += len(frame)
        if not self._marks or offset >= self._marks[-1][1] + _MARK_BYTES:
            self._marks.append((records[0][0], offset))

    def sync(self) -> None:
        """Make the file durable, unless it was deleted."""
        if data_layout.OUTCOMES in self._files.list():
            self._files.sync(data_layout.OUTCOMES)
            self._files.sync_dir()

    def _read_from(self, offset: int) -> bytes:
        exists = data_layout.OUTCOMES in self._files.list()
        return self._files.read(data_layout.OUTCOMES, offset) if exists else b""


def _encode_frame(cipher: Cipher, offset: int, value: object) -> bytes:
    body = pack(value)
    if cipher is PLAIN:
        return _HEAD.pack(_HEAD.size + len(body), zlib.crc32(body)) + body
    return cipher.encrypt(offset, body)


def _decode_frames(cipher: Cipher, offset: int, data: bytes) -> Iterator[Any]:
    """Decode `data`, which was read at file offset `offset`, up to the first invalid frame."""
    at = 0
    while at + _HEAD.size < len(data):
        size_bytes, checksum = _HEAD.unpack_from(data, at)
        frame = data[at : at + size_bytes]
        stored = frame[_HEAD.size :]
        if not stored or zlib.crc32(stored) != checksum:
            return
        body = stored if cipher is PLAIN else cipher.decrypt(offset + at, frame)
        if isinstance(body, str):
            return
        yield unpack(body)
        at += size_bytes
