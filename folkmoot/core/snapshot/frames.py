"""The frames of a snapshot transfer between members (§5.1 of the Raft dissertation).

Pure: no I/O, no clock, no randomness. The logic is in `sender.py` and `receiver.py`.

    OFFER    from the leader    lists the files of a snapshot that covers the missing entries
    ASK      from the follower  requests a byte range of one file
    CHUNK    from the leader    carries the requested bytes
    DAMAGED  from the follower  reports a corrupt file, so that the leader verifies its own copy

In Raft's InstallSnapshot the leader pushes, whereas here the follower pulls. Only the follower has
to track its progress, even across crashes and leader changes, and no acknowledgements are needed.
It requests a lost chunk again, buffers reordered chunks, and ignores duplicates.
"""

from __future__ import annotations

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.errors import RemoteProtocolError
from folkmoot.core.protocol.codec import pack, unpack
from folkmoot.core.protocol.frame import encode_frame

OFFER, ASK, CHUNK, DAMAGED = 66, 67, 68, 69
"""Frame types on a link between members."""
CHUNK_BYTES = 128 << 10
"""The most bytes that a follower requests in one ASK."""
TABLE_BYTES_MAX = 8 << 20


@lazy_attrs.frozen
class Offer:
    """The leader of `term` offers a snapshot, whose files are listed in `table`."""

    term: int
    log_start: int
    """The leader's log starts after this index. A snapshot that ends before this index is of no use
    to the follower, because the leader cannot send the entries that follow it.
    """
    table: bytes = attrs.field(repr=False)


@lazy_attrs.frozen
class Ask:
    """A follower's request for a byte range. A size of 0 is a keep-alive during the restore.

    `received_bytes` is the follower's total so far, for the leader's status report.
    """

    term: int
    archive_id: bytes
    file_number: int
    offset: int
    size_bytes: int
    received_bytes: int


@lazy_attrs.frozen
class Chunk:
    """The leader's response to an `Ask`."""

    archive_id: bytes
    file_number: int
    offset: int
    data: bytes = attrs.field(repr=False)


@lazy_attrs.frozen
class Damaged:
    """A follower's report that a received file has failed verification."""

    term: int
    archive_id: bytes
    file_number: int


SnapshotMessage = Offer | Ask | Chunk | Damaged
_TYPES: dict[type, int] = {Offer: OFFER, Ask: ASK, Chunk: CHUNK, Damaged: DAMAGED}
_FIELDS: dict[int, tuple[type, tuple[type, ...]]] = {
    OFFER: (Offer, (int, int, bytes)),
    ASK: (Ask, (int, bytes, int, int, int, int)),
    CHUNK: (Chunk, (bytes, int, int, bytes)),
    DAMAGED: (Damaged, (int, bytes, int)),
}


def encode_snapshot(message: SnapshotMessage) -> bytes:
    """Encode a snapshot message as a frame."""
    return encode_frame(_TYPES[type(message)], pack(attrs.astuple(message)))


def is_snapshot(frame_type: int) -> bool:
    """Return whether a frame type belongs to snapshot transfer."""
    return frame_type in _FIELDS


def decode_snapshot(frame_type: int, body: bytes) -> SnapshotMessage:
    """Decode and validate a snapshot message. Raises only RemoteProtocolError."""
    kind, types = _FIELDS[frame_type]
    fields: object = unpack(body)
    if type(fields) is not list or [*map(type, fields)] != [*types]:
        raise RemoteProtocolError(f"{kind.__name__} frame of {len(body)} bytes has invalid fields")
    if any(type(field) is int and field < 0 for field in fields):
        raise RemoteProtocolError(f"{kind.__name__} frame contains a negative number")
    message: SnapshotMessage = kind(*fields)
    if type(message) is Ask and message.size_bytes > CHUNK_BYTES:
        raise RemoteProtocolError(
            f"Ask frame requests {message.size_bytes} bytes; the limit is {CHUNK_BYTES}"
        )
    if type(message) is Offer and len(message.table) > TABLE_BYTES_MAX:
        raise RemoteProtocolError(
            f"Offer frame has a table of {len(message.table)} bytes; the limit is {TABLE_BYTES_MAX}"
        )
    return message
