"""The file `applied`, which holds a member's `AppliedRecord`.

    last index u64 | term u64 | count u32 | count x (index u64 | resource u64) | crc32 u32

The checksum also covers the IDs of the directory and the cluster. The file is overwritten in place,
which needs no free space. It holds no data, so a missing or damaged record counts as empty.
"""

from __future__ import annotations

import struct
import zlib

from folkmoot.core.protocol.applied_record import AppliedRecord
from folkmoot.core.protocol.identity import Identity
from folkmoot.runtime import data_layout
from folkmoot.server.storage.disk.files import Files

NAME = data_layout.APPLIED
_HEAD = struct.Struct("<QQI")
_FAULT = struct.Struct("<QQ")


class AppliedFile:
    """Reads and writes the record. Use it from one thread."""

    def __init__(self, files: Files) -> None:
        self._files = files
        self._exists = NAME in files.list()

    def read(self, owner: Identity) -> AppliedRecord:
        """Return the record, or an empty one."""
        data = self._files.read(NAME) if self._exists else b""
        try:
            last_index, term, count = _HEAD.unpack_from(data)
            faults = _FAULT.iter_unpack(data[_HEAD.size :][: count * _FAULT.size])
        except struct.error:
            return AppliedRecord()
        record = AppliedRecord(last_index, term, tuple(faults))
        return record if data.startswith(_encode(record, owner)) else AppliedRecord()

    def write(self, record: AppliedRecord, owner: Identity) -> None:
        """Replace the record. It survives the process, and after `sync` also a power cut."""
        if not self._exists:
            self._files.create(NAME)
            self._exists = True
            self._files.sync_dir()
        self._files.write(NAME, 0, _encode(record, owner))

    def sync(self) -> None:
        """Make the record durable."""
        self._files.sync(NAME)


def _encode(record: AppliedRecord, owner: Identity) -> bytes:
    body = _HEAD.pack(record.last_index, record.term, len(record.faults))
    body += b"".join([_FAULT.pack(*fault) for fault in record.faults])
    return body + zlib.crc32(owner.directory_id + owner.cluster_id + body).to_bytes(4, "little")
