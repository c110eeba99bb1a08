"""Frames of members about snapshots: there and back; all else in them is refused."""

from __future__ import annotations

from typing import Any

import pytest

from folkmoot.core.errors import RemoteProtocolError
from folkmoot.core.protocol.codec import pack
from folkmoot.core.protocol.frame import FrameReader
from folkmoot.core.snapshot.frames import (
    ASK,
    CHUNK,
    CHUNK_BYTES,
    DAMAGED,
    OFFER,
    TABLE_BYTES_MAX,
    Ask,
    Chunk,
    Damaged,
    Offer,
    decode_snapshot,
    encode_snapshot,
    is_snapshot,
)

ID = b"i" * 16


@pytest.mark.parametrize(
    "message",
    [
        Offer(3, 170, b"table"),
        Ask(3, ID, 2, 1 << 40, CHUNK_BYTES, (1 << 64) - 1),
        Ask(3, ID, 0, 0, 0, 0),
        Chunk(ID, 2, 1 << 40, b"bytes"),
        Damaged(3, ID, 2),
    ],
)
def test_each_message_comes_back(message: Any) -> None:
    ((frame_type, _, body),) = FrameReader(1 << 20).feed(encode_snapshot(message))
    assert is_snapshot(frame_type)
    assert decode_snapshot(frame_type, body) == message


@pytest.mark.parametrize(
    ("frame_type", "fields"),
    [
        (OFFER, []),
        (OFFER, [3, b"table"]),
        (OFFER, [3, -1, b"table"]),
        (OFFER, [3, 170, "table"]),
        (OFFER, [True, 170, b"table"]),
        (OFFER, [3, 170, bytes(TABLE_BYTES_MAX + 1)]),
        (ASK, [3, ID, 2, 0, CHUNK_BYTES + 1, 0]),
        (ASK, [3, ID, -2, 0, 1, 0]),
        (ASK, [3, ID, 2, 1.0, 1, 0]),
        (CHUNK, [ID, 2, 0, None]),
        (DAMAGED, [3, ID]),
        (DAMAGED, {"term": 3}),
    ],
)
def test_a_malformed_snapshot_frame_is_a_protocol_error(frame_type: int, fields: Any) -> None:
    with pytest.raises(RemoteProtocolError):
        decode_snapshot(frame_type, pack(fields))


def test_bytes_that_are_no_data_are_refused() -> None:
    with pytest.raises(RemoteProtocolError):
        decode_snapshot(OFFER, b"\xc1")
