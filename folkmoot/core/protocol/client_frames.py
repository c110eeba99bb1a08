"""The frames of a client's connection, in both directions.

Pure: no I/O, no clock, no randomness. `transport/frame.py` splits the bytes into frames; this
module says what a frame's type means, and checks every body before it is used. Wrong
bodies raise RemoteProtocolError, nothing else.

A connection begins with HELLO and WELCOME (or REFUSED, then close). A client has one session on it:

    client                                   server
    OPEN_SESSION secret, timeout, name  ->
                                        <-   SESSION id, timeout, index, sequence
    COMMANDS id, first sequence, ...    ->   (the very group that goes into the log)
                                        <-   EVENTS [index, previous index, events]
                                        <-   RESULTS first sequence, index, values, errors
    KEEP_ALIVE                          ->
                                        <-   KEPT number, index

THE ORDER ON THE WIRE IS THE ORDER OF DELIVERY: an event of index i comes before the result of any
command with an index above i, and of one entry the result comes before its events. A read's answer
with index r comes after all events up to r.

An OPERATION is `[resource, name, args]`, or `[resource, name, args, [fence resource id, fence
token]]`. `resource` is the id, or, until the client has learned it, `[name, type, type version,
configuration]`: open (or create) and do, in one entry. The answer to such a command is `[resource
id, answer, note]` (note: nil, or how the configuration differs). A command that acts for a lease
has a `LeaseScope` in place of the fence (see `lease_scope.py`).
"""

from __future__ import annotations

import enum
import hashlib
import struct
from collections.abc import Sequence
from typing import Any, NoReturn

from folkmoot.core.config import LimitsConfig
from folkmoot.core.errors import FolkmootError, RemoteProtocolError, UsageError, text_of
from folkmoot.core.protocol.batch import COMMANDS_HEADER
from folkmoot.core.protocol.lease_scope import is_lease_scope
from folkmoot.core.types import plain_scalar
from folkmoot.transport.codec import announced, count_parts, is_dict_of, pack, pack_checked, unpack
from folkmoot.transport.frame import encode_frame

PROTOCOL_VERSION = 2
"""1 was that of 0.1.0, whose locks and counters had other events and answers."""
SECRET_BYTES = 16
NIL = b"\xc0"
DIRECTORY = 0
"""The resource id of the directory itself."""
RESUMED = 0
"""In KEPT: the sign of life that was acknowledged is the connection's RESUME_SESSION."""
PROBE = 1 << 61
"""A flag in the number of a KEEP_ALIVE, only if WELCOME has "probes". A server with a backlog
clears it, so a KEPT that still has it was delayed only by disks and the network.
"""
NO_TIMEOUT_MS = 0
"""In SESSION: the session has the process lifetime."""
QUESTION = 0
"""The request id of the read that only shows whether a server serves; others begin at 1."""
QUESTION_BODY = pack([QUESTION, "linearizable", 0, 0, [[DIRECTORY, "count", []]]])
STOOD_STILL = "stood still"
"""A client has lost its session as its process was stopped, or its event loop blocked."""
UNSERVED = "unserved"
"""A client has lost its session as no server answered."""
TOGETHER_MAX = 100
"""So many commands can be done all, or none."""
REQUIRE = "require"
"""The command of the directory that is nothing but its fence."""
EXISTING = 0
"""In place of a type's version: what is asked by name is done only where the resource exists."""


class FrameType(enum.IntEnum):
    """Types of frames on any connection. The numbers never change their meaning."""

    HELLO = 1
    WELCOME = 2
    REFUSED = 3
    OPEN_SESSION = 4
    RESUME_SESSION = 5
    SESSION = 6
    CLOSE_SESSION = 7
    SESSION_ENDED = 8
    COMMANDS = 9
    RESULTS = 10
    EVENTS = 11
    KEEP_ALIVE = 12
    KEPT = 13
    READ = 14
    READ_RESULTS = 15
    LEADER = 16
    ADMIN = 17
    ADMIN_RESULT = 18
    REFUSED_COMMANDS = 19
    MEMBERS = 20
    CANCEL = 21


# Looking up an enum member is slow in Python 3.11, so the hot path uses these.
COMMANDS, RESULTS = FrameType.COMMANDS, FrameType.RESULTS
READ, READ_RESULTS = FrameType.READ, FrameType.READ_RESULTS
KEPT = FrameType.KEPT
# 32 and above: between members, see core/server/peer.py and core/raft/messages.py


_OPERATION_BYTES_MIN = 4
_HEAD_BYTES = 64
"""More than a frame has before its operations."""

_NONE = type(None)

BODIES: dict[int, tuple[tuple[type, ...], ...]] = {
    FrameType.HELLO: ((int,), (str,), (bytes,), (int,), (str, dict)),
    FrameType.WELCOME: ((int,), (bytes,), (int,), (int,), (str,), (dict,)),
    FrameType.REFUSED: ((str,), (str,)),
    FrameType.OPEN_SESSION: ((bytes,), (int,), (str,)),
    FrameType.RESUME_SESSION: ((int,), (bytes,), (int,), (int,)),
    FrameType.SESSION: ((int,), (int,), (int,), (int,)),
    FrameType.CLOSE_SESSION: ((int,),),
    FrameType.SESSION_ENDED: ((int,), (str,), (int,)),
    FrameType.RESULTS: ((int,), (int,), (list,), (list, _NONE)),
    FrameType.EVENTS: ((list,),),
    FrameType.KEEP_ALIVE: ((int,), (int,), (int,), (int,)),
    FrameType.KEPT: ((int,), (int,)),
    FrameType.READ: ((int,), (str,), (int,), (int,), (list,)),
    FrameType.READ_RESULTS: ((int,), (int,), (list,), (list, _NONE)),
    FrameType.LEADER: ((int,), (str,)),
    FrameType.MEMBERS: ((list,),),
    FrameType.CANCEL: ((int,), (list,)),
    FrameType.ADMIN: ((int,), (str,), (list,)),
    FrameType.REFUSED_COMMANDS: ((int,), (str,), (str,)),
    FrameType.ADMIN_RESULT: ((int,), (str, _NONE), (str, bytes, list, dict, int, bool, _NONE)),
}
"""The body of each frame that is a msgpack array: the types of its fields, in this order:

HELLO           protocol version, role ("client" or "peer"), cluster id (empty: any), node id (0: a
                client), the client's name, or {name, token} (of a member what it says of itself:
                see core/replica/membership/handshake.py)
WELCOME         protocol version, cluster id, node id, leader's node id (0: none known), leader's
                client address, the server's limits by name, and "members", the client addresses of
                the others (to a member: "types", the resource types that the server knows, with
                their highest versions; "calls", how their commands are called; "limits", those that
                are replicated)
REFUSED         error code, message; the connection closes behind it
OPEN_SESSION    secret (16 random bytes, made by the client: repeating it opens no second session),
                timeout ms, client name
RESUME_SESSION  session id, secret, last event index received, first unanswered sequence
SESSION         session id, timeout ms (NO_TIMEOUT_MS only for a client that has made a process
                proof), applied index, last applied sequence
CLOSE_SESSION   session id
SESSION_ENDED   session id, reason ("expired", "closed", "restored", "unknown"), index (0: unknown)
RESULTS         first sequence, index of the last, values, errors: [[offset, code, message, data],
                ...] (nil: none)
EVENTS          list of [index, previous event index of this session, [event bytes, ...]]; event:
                pack([resource id, kind, payload]). One that has received all up to `last` takes a
                batch with previous <= last < index, has had one with index <= last, and has missed
                something where previous > last (see core/state/sessions/events.py)
KEEP_ALIVE      session id, low water (highest sequence up to which all answers arrived), last event
                index, number
KEPT            the number of the keep-alive (0: RESUME_SESSION), index; see also `kept_frame`
READ            request id, consistency, at least this index, after this sequence of the session,
                operations
READ_RESULTS    request id, index, values, errors (as RESULTS)
LEADER          leader's node id (0: none), leader's client address
MEMBERS         the client addresses of all other members: they have changed
ADMIN           request id, operation, arguments
ADMIN_RESULT    request id, error code (nil: none), result or message
REFUSED_COMMANDS first sequence, error code, message: it and all commands of this connection behind
                it were not taken and never will be; the client goes on from that sequence
CANCEL          session id, sequences whose callers have given up; only if WELCOME has "cancel"
COMMANDS is not an array: COMMANDS_HEADER (see core/protocol/batch.py) and a msgpack array of
operations, as it goes into the log.
"""


SMALL_BYTES_MAX = 16 << 10
"""A frame without operations, values or answers: it has a few numbers and a name."""
_SMALL = frozenset(
    {
        *(FrameType.HELLO, FrameType.OPEN_SESSION, FrameType.RESUME_SESSION),
        *(FrameType.CLOSE_SESSION, FrameType.KEEP_ALIVE, FrameType.ADMIN, FrameType.CANCEL),
    }
)


def encode(frame_type: FrameType, *fields: object) -> bytes:
    """One frame with a msgpack array as its body."""
    return encode_frame(frame_type, pack(fields))


def hash_secret(secret: bytes) -> bytes:
    """What the log keeps of a session's secret: enough to compare, not enough to resume."""
    return hashlib.sha256(secret).digest()


def hello_frame(cluster_id: bytes, name: str, token: str) -> bytes:
    """The first frame of a client; `token` is empty where it has none."""
    told = {"name": name, "token": token} if token else name
    return encode(FrameType.HELLO, PROTOCOL_VERSION, "client", cluster_id, 0, told)


def kept_frame(number: int, index: int, sessions: int) -> bytes:
    """Return a KEPT frame. Its flags, which older clients ignore, carry the fleet's size."""
    return encode_frame(KEPT, pack((number, index)), sessions.bit_length())


def decode(frame_type: int, body: bytes, parts_max: int | None = None) -> list[Any]:
    """Decode and check the body of any array frame, of at most `parts_max` parts.

    Raises RemoteProtocolError naming the frame and the field.
    """
    shape = BODIES.get(frame_type)
    if shape is None:
        raise RemoteProtocolError(
            f"frame type {frame_type} is not known to protocol version {PROTOCOL_VERSION}"
        )
    if len(body) > SMALL_BYTES_MAX:
        # Before anything is built: a megabyte of empty lists takes a tenth of a second and more.
        if frame_type in _SMALL:
            _refuse(frame_type, f"{len(body)} bytes, {SMALL_BYTES_MAX} are allowed")
        if announced(body[:_HEAD_BYTES]) != len(shape):
            _refuse(frame_type, f"an array of {len(shape)} fields is needed")
    fields: list[Any] = unpack(body, parts_max)
    if type(fields) is not list or len(fields) != len(shape):
        _refuse(frame_type, f"an array of {len(shape)} fields is needed")
    for position, value in enumerate(fields):
        kind = type(value)
        if kind not in shape[position]:
            _refuse(frame_type, f"field {position + 1} is {kind.__name__}")
        if kind is int and value < 0:
            _refuse(frame_type, f"field {position + 1} is {value}, below zero")
    return fields


def _refuse(frame_type: int, why: str) -> NoReturn:
    raise RemoteProtocolError(f"{FrameType(frame_type).name}: {why}")


def encode_commands(
    session_id: int, first_sequence: int, low_water: int, event_index: int, operations: list[Any]
) -> bytes:
    """The body of a COMMANDS frame, which is also the payload of a COMMANDS group."""
    return COMMANDS_HEADER.pack(session_id, first_sequence, low_water, event_index) + pack(
        operations
    )


_LEAVES = frozenset({type(None), bool, int, float, str, bytes})


READ_OVERHEAD_BYTES = 512
"""What a READ that waits counts for beside its bytes, on both sides."""
PART_BYTES = 32
"""A list, a dict or a pair of one counts like so many bytes: it takes as long to decode."""
PARTS_MIN = 16_384
"""So many parts an operation may have however small frames are."""
_PARTS_BESIDE = 8
"""Parts of an operation beside its arguments: it, its resource, the fence."""


def parts_max(frame_bytes_max: int) -> int:
    """How many lists, dicts and pairs of dicts the arguments in one frame may consist of."""
    return max(frame_bytes_max // PART_BYTES, PARTS_MIN)


def frame_parts_max(limits: LimitsConfig) -> int:
    """The same of a whole frame. Beyond it a frame is refused, before a tenth of it is decoded."""
    return parts_max(limits.frame_bytes_max) + _PARTS_BESIDE * limits.frame_operations_max


def pack_operation(
    name: str, args: Sequence[object], fence: tuple[int, int] | None = None
) -> bytes:
    """An operation without its resource, as `weigh_operation` makes it."""
    return weigh_operation(name, args, fence)[0]


def _is_flat(argument: object) -> bool:
    """Return whether it is an integer, or encoded values by key: neither needs a trial decoding."""
    if type(argument) is dict:
        return {str}.issuperset(map(type, argument)) and is_dict_of(bytes, argument)
    return type(argument) is int


def weigh_operation(
    name: str, args: Sequence[object], fence: Sequence[object] | None = None
) -> tuple[bytes, int]:
    """An operation without its resource: what stands behind the resource in its array; and of how
    many parts its arguments consist (see `parts_max`).

    Raises UsageError for arguments that are not plain data or that nest too deep to arrive, and for
    a name that is no text: servers would close the connection, and again when it is sent again.
    """
    if type(name) is not str:
        raise UsageError(f"an operation is called by its name, a text, not by {name!r}")
    fields: list[object] = [name, [*args]] if fence is None else [name, [*args], [*fence]]
    are_leaves = _LEAVES.issuperset(map(type, args))
    if are_leaves or all(map(_is_flat, args)):
        try:
            return pack_checked(fields)[1:], 0 if are_leaves else sum(map(count_parts, args))
        except (ValueError, OverflowError):
            pass  # a number is too large, or a text is no UTF-8: `pack` says which
    # Packed at the depth that it has in a READ, so that what passes here passes the server's gate.
    try:
        data = pack([[fields]])
    except UsageError:  # NumPy scalars are rare, so other calls do not pay for the conversion
        fields[1] = [*map(plain_scalar, args)]
        data = pack([[fields]])
    return data[3:], sum(map(count_parts, args))


PLAIN_HEAD, FENCED_HEAD = b"\x93", b"\x94"
"""The first byte of an operation, which is an array of three fields, or four with a fence."""


def pack_resource(resource: object, *, fenced: bool = False) -> bytes:
    """The head of an operation's array, with its resource.

    Put before what `pack_operation` gave.
    """
    return (FENCED_HEAD if fenced else PLAIN_HEAD) + pack(resource)


def _array(items: Sequence[bytes]) -> bytes:
    """The msgpack array of items that are packed already."""
    count = len(items)
    if count == 1:
        return b"\x91" + items[0]
    if count < 16:
        header = bytes((0x90 | count,))
    elif count < 1 << 16:
        header = struct.pack(">BH", 0xDC, count)
    else:
        header = struct.pack(">BI", 0xDD, count)
    return header + b"".join(items)


def commands_frame(
    session_id: int,
    first_sequence: int,
    low_water: int,
    event_index: int,
    operations: Sequence[bytes],
) -> bytes:
    """A COMMANDS frame of operations that are packed already (see `pack_operation`)."""
    header = COMMANDS_HEADER.pack(session_id, first_sequence, low_water, event_index)
    array = b"\x91" + operations[0] if len(operations) == 1 else _array(operations)
    return encode_frame(COMMANDS, header + array)


def read_frame(
    request_id: int,
    consistency: str,
    at_least: int,
    after_sequence: int,
    operations: Sequence[bytes],
) -> bytes:
    """A READ frame of operations that are packed already (see `pack_operation`)."""
    fields = pack_checked((request_id, consistency, at_least, after_sequence))
    return encode_frame(READ, b"\x95" + fields[1:] + _array(operations))  # of five


def commands_header(body: bytes) -> tuple[int, int, int, int]:
    """Session id, first sequence, low water and event index of a COMMANDS body.

    Raises RemoteProtocolError where it is too short to have any operations.
    """
    if len(body) <= COMMANDS_HEADER.size:
        raise RemoteProtocolError(
            f"COMMANDS: {len(body)} bytes, the header alone has {COMMANDS_HEADER.size}"
        )
    return COMMANDS_HEADER.unpack_from(body)


def answers_frame(
    frame_type: FrameType, number: int, index: int, values: Sequence[bytes], errors: Sequence[bytes]
) -> bytes:
    """A RESULTS or READ_RESULTS frame of answers that are packed already."""
    head = b"\x94" + pack_checked((number, index))[1:]  # the first two of four fields
    return encode_frame(
        frame_type, b"".join((head, _array(values), _array(errors) if errors else NIL))
    )


def decode_operations(payload: bytes, parts_max: int | None = None) -> list[Any]:
    """The operations of a COMMANDS body. Raises RemoteProtocolError unless each has the shape of an
    operation, and for more than `parts_max` parts: a client's frame, not what is in the log.

    Whether resource, operation and arguments make sense is the multiplexer's to say.
    """
    if len(payload) <= COMMANDS_HEADER.size:
        commands_header(payload)
    operations = unpack(payload[COMMANDS_HEADER.size :], parts_max)
    if type(operations) is not list or not operations:
        raise RemoteProtocolError("COMMANDS: a list of at least one operation is needed")
    for operation in operations:
        if type(operation) is list and len(operation) == 3:  # the usual one, checked in place
            resource, name, args = operation
            if type(resource) is int and resource >= 0 and type(name) is str and type(args) is list:
                continue
        check_operation(operation)
    return operations


def check_count(frame_type: int, body: bytes, operations_max: int) -> None:
    """Raise RemoteProtocolError where a frame announces more operations than that.

    It is judged before anything is decoded: a megabyte of the smallest operations takes a third of
    a second. Whether the announced ones are there, and what is malformed, decoding says.
    """
    if len(body) <= operations_max * _OPERATION_BYTES_MIN:
        return
    if frame_type == FrameType.COMMANDS:
        count = announced(body[COMMANDS_HEADER.size :][:_HEAD_BYTES])
    else:
        count = announced(body[:_HEAD_BYTES], behind=len(BODIES[frame_type]) - 1)
    if count > operations_max:
        raise RemoteProtocolError(
            f"{FrameType(frame_type).name}: {count} operations in one frame, {operations_max} are "
            "allowed (frame_operations_max, which WELCOME tells): send them in several"
        )


def check_operation(operation: object) -> None:
    """Raise RemoteProtocolError unless `operation` is `[resource, name, args]` or that with a
    fence.
    """
    if (
        type(operation) is not list
        or not 3 <= len(operation) <= 4
        or type(operation[1]) is not str
        or type(operation[2]) is not list
    ):
        raise RemoteProtocolError("an operation is [resource, name, arguments] or that and a fence")
    resource = operation[0]
    if type(resource) is not int:
        if type(resource) is not list or tuple(map(type, resource)) != (str, str, int, dict):
            raise RemoteProtocolError(
                "a resource is an id or [name, type, type version, configuration]"
            )
    elif resource < 0:
        raise RemoteProtocolError(f"resource id {resource} is below zero")
    if len(operation) == 4:
        fence = operation[3]
        if type(fence) is not list or (
            tuple(map(type, fence)) != (int, int) if len(fence) == 2 else not is_lease_scope(fence)
        ):
            raise RemoteProtocolError("a fence is [resource id, token], or a lease scope")


def error_fields(error: FolkmootError) -> list[Any]:
    """An error as it travels: [code, message, data]."""
    return [error.code, text_of(error, Exception.__str__), getattr(error, "data", None)]
