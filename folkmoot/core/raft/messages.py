"""Raft's messages and their wire encoding.

Pure: no I/O, no clock, no randomness. This module encodes frame bodies. The transport adds the
length, type and flags.

An `Append` is a fixed header followed by the batches, exactly as the leader encoded them, so a
follower stores the same bytes that it verifies. The other messages are small structs. Integers are
little-endian and below 2**62, so that sums fit in 64 bits.

Every message carries a term, which node.py compares with its own. `decode_message` treats its input
as untrusted. It checks sizes, flags, ranges and batches, and raises only RemoteProtocolError.

Source: figure 3.1 (§3), §9.6 (pre-vote), §6.4 (read index), §3.10 (TimeoutNow).
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from typing import NoReturn

from folkmoot.core import lazy_attrs
from folkmoot.core.errors import RemoteProtocolError, StorageCorrupt
from folkmoot.core.protocol.batch import Batch, decode_batch

INTEGER_MAX = (1 << 62) - 1
"""The largest term, index, round or request ID that a message may carry."""
NO_ROUND = 0
"""A round number that acknowledges nothing. Real rounds start at 1."""


@lazy_attrs.define
class Append:
    """AppendEntries: the batches after `prev_index` (§3.5). A heartbeat has no batches."""

    term: int
    prev_index: int
    prev_term: int
    commit_index: int
    round: int
    """The leader's latest heartbeat round. The reply echoes it, for reads and leases (§6.4)."""
    batches: Sequence[Batch] = ()


@lazy_attrs.define
class AppendReply:
    """A follower's acknowledgement or rejection of an `Append`."""

    term: int
    round: int
    """The round of the append, or `NO_ROUND` if the append had a stale term."""
    success: bool
    prev_index: int
    """Copied from the append, so that the leader can recognize a stale rejection."""
    match_index: int
    """On success, the last index that is durable and known to match the leader's. Otherwise 0."""
    last_index: int
    """The follower's last log index. The leader uses it to detect a follower that lost data."""
    conflict_index: int
    """On rejection, where to retry: the conflicting term's first uncommitted index (§3.5), or
    `last_index + 1` if the log is too short.
    """
    conflict_term: int
    """On refusal, the term found at `prev_index`; 0 when the log is too short to have one."""
    wants_commit: bool
    """Whether clients are waiting on this follower, so commits should be announced at once."""


@lazy_attrs.define
class VoteRequest:
    """A candidate's request for a vote (§3.4), or for a pre-vote if `pre` is set (§9.6)."""

    term: int
    """The term of the election. For a pre-vote, the sender has not entered this term yet."""
    last_index: int
    last_term: int
    pre: bool
    transfer: bool
    """The old leader asked for this election (§3.10), so stickiness does not apply."""


@lazy_attrs.define
class VoteReply:
    """A voter's reply. It counts only in the election that matches `election_term` and `pre`."""

    term: int
    """The voter's own term."""
    election_term: int
    pre: bool
    granted: bool


@lazy_attrs.define
class TimeoutNow:
    """Leader to its chosen successor: campaign at once (§3.10)."""

    term: int


@lazy_attrs.define
class ReadIndexRequest:
    """A follower's request for the index that it must apply before serving its reads (§6.4)."""

    term: int
    question: int
    """The request ID. The follower does not reuse it, even after a restart."""


@lazy_attrs.define
class ReadIndexReply:
    """The read index. An `index` of 0 means that the sender is overloaded or is not the leader."""

    term: int
    question: int
    index: int


Message = (
    Append | AppendReply | VoteRequest | VoteReply | TimeoutNow | ReadIndexRequest | ReadIndexReply
)

_APPEND = struct.Struct("<QQQQQ")
_APPEND_REPLY = struct.Struct("<QQQQQQQB")
_VOTE_REQUEST = struct.Struct("<QQQB")
_VOTE_REPLY = struct.Struct("<QQB")
_TIMEOUT_NOW = struct.Struct("<Q")
_READ_REQUEST = struct.Struct("<QQ")
_READ_REPLY = struct.Struct("<QQQ")


def encode_message(message: Message) -> bytes:
    """Return the body of the frame for `message`; its type number is `message_type(message)`."""
    return ENCODERS[type(message)](message)


def decode_message(number: int, data: bytes) -> Message:
    """Decode a message from its type number and body. Raises only RemoteProtocolError."""
    decoder = DECODERS.get(number)
    if decoder is None:
        raise RemoteProtocolError(
            f"message type {number} is unknown; this release supports {sorted(DECODERS)}"
        )
    return decoder(data)


def message_type(message: Message) -> int:
    """Return the type number of `message` in a frame."""
    return MESSAGE_TYPES[type(message)]


def _encode_append(m: Append) -> bytes:
    header = _APPEND.pack(m.term, m.prev_index, m.prev_term, m.commit_index, m.round)
    if len(m.batches) == 1:
        return header + m.batches[0].data
    return b"".join([header, *[batch.data for batch in m.batches]])


def _decode_append(data: bytes) -> Append:
    if len(data) < _APPEND.size:
        raise RemoteProtocolError(f"append: {len(data)} bytes, but its header needs {_APPEND.size}")
    fields = _APPEND.unpack_from(data)
    if max(fields) > INTEGER_MAX:
        _refuse_range("append", fields)
    batches: list[Batch] = []
    offset = _APPEND.size
    while offset < len(data):
        try:
            batch = decode_batch(data, offset)
        except StorageCorrupt as error:
            raise RemoteProtocolError(f"append: {error}") from error
        if max(batch.term, batch.last_index, batch.log_time) > INTEGER_MAX:
            _refuse_range("batch", (batch.term, batch.last_index, batch.log_time))
        batches.append(batch)
        offset += len(batch.data)
    term, prev_index, prev_term, commit_index, round_number = fields
    return Append(term, prev_index, prev_term, commit_index, round_number, batches)


def _encode_append_reply(m: AppendReply) -> bytes:
    return _APPEND_REPLY.pack(
        m.term,
        m.round,
        m.prev_index,
        m.match_index,
        m.last_index,
        m.conflict_index,
        m.conflict_term,
        m.success | m.wants_commit << 1,
    )


def _decode_append_reply(data: bytes) -> AppendReply:
    *fields, flags = _unpack(_APPEND_REPLY, "append reply", data, flags_max=3)
    term, round_number, prev, match, last, conflict_index, conflict_term = fields
    return AppendReply(
        term,
        round_number,
        bool(flags & 1),
        prev,
        match,
        last,
        conflict_index,
        conflict_term,
        bool(flags & 2),
    )


def _encode_vote_request(m: VoteRequest) -> bytes:
    return _VOTE_REQUEST.pack(m.term, m.last_index, m.last_term, m.pre | m.transfer << 1)


def _decode_vote_request(data: bytes) -> VoteRequest:
    term, last_index, last_term, flags = _unpack(_VOTE_REQUEST, "vote request", data, flags_max=3)
    return VoteRequest(term, last_index, last_term, bool(flags & 1), bool(flags & 2))


def _encode_vote_reply(m: VoteReply) -> bytes:
    return _VOTE_REPLY.pack(m.term, m.election_term, m.pre | m.granted << 1)


def _decode_vote_reply(data: bytes) -> VoteReply:
    term, election_term, flags = _unpack(_VOTE_REPLY, "vote reply", data, flags_max=3)
    return VoteReply(term, election_term, bool(flags & 1), bool(flags & 2))


def _encode_timeout_now(m: TimeoutNow) -> bytes:
    return _TIMEOUT_NOW.pack(m.term)


def _decode_timeout_now(data: bytes) -> TimeoutNow:
    return TimeoutNow(*_unpack(_TIMEOUT_NOW, "timeout now", data))


def _encode_read_request(m: ReadIndexRequest) -> bytes:
    return _READ_REQUEST.pack(m.term, m.question)


def _decode_read_request(data: bytes) -> ReadIndexRequest:
    return ReadIndexRequest(*_unpack(_READ_REQUEST, "read request", data))


def _encode_read_reply(m: ReadIndexReply) -> bytes:
    return _READ_REPLY.pack(m.term, m.question, m.index)


def _decode_read_reply(data: bytes) -> ReadIndexReply:
    return ReadIndexReply(*_unpack(_READ_REPLY, "read reply", data))


def _unpack(
    layout: struct.Struct, name: str, data: bytes, *, flags_max: int | None = None
) -> tuple[int, ...]:
    """Unpack a message of fixed size; `flags_max` is given where the last field holds flags."""
    if len(data) != layout.size:
        raise RemoteProtocolError(f"{name}: {len(data)} bytes, expected {layout.size}")
    fields: tuple[int, ...] = layout.unpack(data)
    if flags_max is not None and fields[-1] > flags_max:
        raise RemoteProtocolError(f"{name}: flags {fields[-1]:#x} are unknown")
    if max(fields) > INTEGER_MAX:
        _refuse_range(name, fields)
    return fields


def _refuse_range(name: str, values: Sequence[int]) -> NoReturn:
    raise RemoteProtocolError(f"{name}: {max(values)} is out of range")


MESSAGE_TYPES: dict[type, int] = {
    Append: 1,
    AppendReply: 2,
    VoteRequest: 3,
    VoteReply: 4,
    TimeoutNow: 5,
    ReadIndexRequest: 6,
    ReadIndexReply: 7,
}
"""Class -> type number. The numbers are on the wire: they never change their meaning."""

ENCODERS: dict[type, Callable[..., bytes]] = {
    Append: _encode_append,
    AppendReply: _encode_append_reply,
    VoteRequest: _encode_vote_request,
    VoteReply: _encode_vote_reply,
    TimeoutNow: _encode_timeout_now,
    ReadIndexRequest: _encode_read_request,
    ReadIndexReply: _encode_read_reply,
}
"""The function that encodes the frame body, by message class."""

DECODERS: dict[int, Callable[[bytes], Message]] = {
    1: _decode_append,
    2: _decode_append_reply,
    3: _decode_vote_request,
    4: _decode_vote_reply,
    5: _decode_timeout_now,
    6: _decode_read_request,
    7: _decode_read_reply,
}
"""The decoder of the frame body, by type number. Each raises only RemoteProtocolError."""
