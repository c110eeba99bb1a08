"""Where seeds come from: a small cluster at work, whose frames and files are recorded."""

from __future__ import annotations

from functools import cache
from random import Random
from typing import Any

import attrs

from folkmoot.core.config import LimitsConfig, limits_for_clients
from folkmoot.core.protocol.batch import Group, Kind
from folkmoot.core.protocol.client_frames import (
    DIRECTORY,
    PROTOCOL_VERSION,
    FrameType,
    encode,
    encode_commands,
)
from folkmoot.core.protocol.codec import pack
from folkmoot.core.protocol.fault_record import Fault
from folkmoot.core.protocol.frame import FrameReader
from folkmoot.core.protocol.space_shortage import Shortage, Supply
from folkmoot.core.raft import messages
from folkmoot.core.replica import member_frames
from folkmoot.core.snapshot.frames import Damaged, encode_snapshot
from folkmoot.core.state.journal import BY_CLIENTS, LossReport
from folkmoot.core.state.machine import Machine
from folkmoot.core.state.machine_faults.votes import encode_findings
from folkmoot.core.state.resources.directory import Directory
from folkmoot.core.state.sessions import table as sessions
from folkmoot.core.types import NodeId
from folkmoot.server.storage.snapshots.archive import Archive
from tests.search.fuzz.values import SIGNATURES, Memory, value
from tests.support.core.members import CLUSTER_ID, STORAGE, Members, Wired
from tests.support.core.scratch import named

FAULT = Fault(5, 3, "'set'", "raised KeyError")
WRITE = [named("map", "map"), "set", ["key", b"value"]]
_CONFIGS = {
    "rate_limiter": {"rate": 1, "per_ms": 1000, "burst": 1},
    "barrier": {"parties": 2},
    "double_barrier": {"parties": 2},
}


def split(*frames: bytes) -> list[tuple[int, bytes]]:
    """Return the type and the body of each encoded frame."""
    return [(kind, body) for kind, _, body in FrameReader(1 << 20).feed(b"".join(frames))]


def operations(machine: type[Machine], which: str) -> list[Any]:
    """Return one short call of each of a machine's "commands" or "queries"."""
    rng, memory, kind = Random(0), Memory(extremes=0), machine.type_name
    resource = DIRECTORY if machine is Directory else [kind, kind, 1, _CONFIGS.get(kind, {})]

    def argument(name: str, hint: object) -> object:
        while len(repr(found := value(rng, memory, name, hint))) > 60:
            pass
        return found

    return [
        [resource, name, [argument(*one) for one in parameters]]
        for name, parameters, _ in SIGNATURES[machine, which]
    ]


def forwarded_groups(session_id: int) -> list[Group]:
    """Return a group of each kind that member 2 may forward."""
    return [
        sessions.encode_open(bytes(32), 1000, "client", "origin", "client/a"),
        Group(Kind.COMMANDS, 1, encode_commands(session_id, 1, 0, 0, [WRITE])),
        sessions.encode_keep_alive([[session_id, 1, 0, 1]]),
        encode_findings(2, [FAULT], [3]),
        sessions.encode_close(session_id),
        LossReport(session_id, 0, min(BY_CLIENTS), 10, "why").as_group(),
    ]


def server_frames() -> list[tuple[int, bytes]]:
    """Return a frame of each type that a server sends to a client, in a possible order."""
    limits = {**limits_for_clients(LimitsConfig()), "members": ["b:1"]}
    return split(
        encode(FrameType.WELCOME, PROTOCOL_VERSION, CLUSTER_ID, 1, 1, "a:1", limits),
        encode(FrameType.SESSION, 7, 3000, 10, 0),
        encode(FrameType.RESULTS, 1, 12, [[5, 1, None], None], [[1, "fenced", "no", None]]),
        encode(FrameType.EVENTS, [[13, 0, [pack([5, "changed", 1])]]]),
        encode(FrameType.READ_RESULTS, 1, 13, [None], [[0, "bad_command", "no", None]]),
        encode(FrameType.KEPT, 1, 14),
        encode(FrameType.ADMIN_RESULT, 1, None, {}),
        encode(FrameType.REFUSED_COMMANDS, 3, "storage_full", "no room"),
        encode(FrameType.MEMBERS, ["b:1", "c:1"]),
        encode(FrameType.LEVEL, 9),
        encode(FrameType.LEADER, 2, "b:1"),
        encode(FrameType.SESSION_ENDED, 7, "expired", 15),
        encode(FrameType.REFUSED, "overloaded", "later"),
    )


@attrs.frozen
class Recording:
    """What a cluster has produced."""

    frames: list[tuple[int, bytes]]
    """Between members, of each type."""
    files: dict[str, bytes]
    """The data directory of member 1, compacted."""
    archive: Archive


@cache
def recording() -> Recording:
    """Run three members; one starts so late that it is sent a snapshot."""
    frames: dict[tuple[int, int], tuple[int, bytes]] = {}

    def record(one: Wired) -> list[Wired]:
        frames[one.frame_type, len(one.body).bit_length()] = one.frame_type, one.body
        return [one]

    world = Members(3, attrs.evolve(STORAGE, log_keep_bytes_max=0))
    world.pass_on = record
    world.start(1, 2)
    world.open()
    world.do(
        [named("lock", "lock"), "acquire", [1, None, 0, "holder"]],
        [named("queue", "queue"), "put", [b"task"]],
        [named("topic", "topic"), "publish", [b"news"]],
        [named("counter", "counter"), "add", [1]],
        [DIRECTORY, "set_rules", ["client/a", "", ["read"], True]],
        [DIRECTORY, "set_quota", ["client/a", {"resources": 12}]],
    )
    while not world[1].desk.store.start.index:
        world.do(WRITE)
    world.start(3)
    world.settle()
    archive = world[1].desk.store.archive()
    assert archive is not None
    rare = split(
        member_frames.encode_consensus(messages.TimeoutNow(1)),
        member_frames.encode_consensus(messages.ReadIndexRequest(1, 1)),
        member_frames.encode_consensus(messages.ReadIndexReply(1, 1, 1)),
        member_frames.encode_forward(forwarded_groups(world.session)),
        member_frames.encode_transfer(1, 2),
        member_frames.encode_shortage(1, Shortage(NodeId(2), 1, 2, Supply(1))),
        encode_snapshot(Damaged(1, bytes(16), 0)),
        world[2].replica.peer_handshake.change(is_drained=True),
    )
    return Recording([*frames.values(), *rare], world[1].files.contents(), archive)
