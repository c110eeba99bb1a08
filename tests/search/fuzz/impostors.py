"""A stranger who speaks to servers as their own members do, and says what members said, changed.

Members are trusted: nothing tells an impostor from one yet. What it forges in good form may cost
data, and may bring an entry into the log that no leader would have taken, which stops servers. What
is held here is that nothing malformed stops one: such a frame is refused with RemoteProtocolError,
or with NotAMember, which close that link.
"""

from __future__ import annotations

import struct
import zlib
from collections import deque
from contextlib import suppress
from random import Random

from folkmoot.core.errors import NotAMember, Overloaded, RemoteProtocolError, Unavailable
from folkmoot.core.protocol.batch import Group, Kind
from folkmoot.core.protocol.client_frames import encode_commands
from folkmoot.core.protocol.frame import FrameReader
from folkmoot.core.replica.member_frames import encode_forward
from folkmoot.core.types import NodeId
from tests.support.core.members import Members, Wired

STEPS = 400
HEARD_MAX = 200
"""Frames between members that an impostor remembers."""
FRAME_TYPES = range(30, 72)
APPEND, APPEND_BYTES = 33, 40
"""Its frame type, and how many bytes stand before its batches."""


class Impostor:
    """One seed's world of three members, and who speaks to them."""

    def __init__(self, seed: int) -> None:
        self.rng = Random(seed)
        self.heard: deque[Wired] = deque(maxlen=HEARD_MAX)
        self.refused = self.taken = 0
        self.world = Members()
        self.world.pass_on = self._overhear
        self.world.start()
        self.world.open()
        self.world.is_hostile = True

    def run(self) -> None:
        """Let members work, compact and restart, and speak between their turns."""
        for _ in range(STEPS):
            self._write()
            if self.rng.random() < 0.02:
                member = self.rng.choice(list(self.world.members.values()))
                member.kill()
                member.start()
            for _ in range(self.rng.randrange(4)):
                self._speak()
            self.world.step()

    def _overhear(self, one: Wired) -> list[Wired]:
        self.heard.append(one)
        return [one]

    def _write(self) -> None:
        """Have everybody who leads get the next commands, from himself or from another member."""
        for member in self.world.up:
            raft, sessions = member.replica.raft, member.replica.multiplexer.sessions
            session = sessions.get(self.world.session)
            if raft.is_leader_ready and session is not None:
                first = session.sequence + 1
                put = [["shelf", "shelf", 1, {}], "put", [str(first % 5), b"x" * 200]]
                group = Group(
                    Kind.COMMANDS, 3, encode_commands(session.id, first, first - 1, 0, [put] * 3)
                )
                if self.rng.random() < 0.5:
                    other = next(one for one in self.world.members if one != member.node_id)
                    for frame_type, _, body in FrameReader(1 << 20).feed(encode_forward([group])):
                        self.world.wire.append(Wired(other, member.node_id, frame_type, body))
                    continue
                with suppress(Overloaded, Unavailable):
                    raft.propose([group], self.world.now)

    def _speak(self) -> None:
        rng, under_way = self.rng, self.world.wire
        if under_way and rng.random() < 0.6:  # what is changed arrives before the true one
            one = rng.choice(under_way)
            sender, target = one.sender, one.target
        else:
            one = rng.choice(self.heard)
            sender, target = rng.sample(sorted(self.world.members), 2)
        frame_type = one.frame_type if rng.random() < 0.9 else rng.choice(FRAME_TYPES)
        body = one.body
        if one.frame_type == APPEND and len(body) > APPEND_BYTES and rng.random() < 0.5:
            body = self._rewritten(body)
        else:
            body = self._changed(body)
        replica = self.world[target].replica
        try:
            replica.peer_frame(NodeId(sender), frame_type, body, self.world.now)
            self.taken += 1
        except (RemoteProtocolError, NotAMember):
            self.refused += 1

    def _changed(self, body: bytes) -> bytes:
        """Change a number, a byte, the length, or nothing."""
        rng, changed = self.rng, bytearray(body)
        how = rng.randrange(5)
        if how < 2 and len(body) >= 8:
            at = 8 * rng.randrange(min(len(body) // 8, 8))
            (value,) = struct.unpack_from("<Q", body, at)
            term = self.world.up[0].replica.raft.term
            last_index = self.world.up[0].replica.raft.last_index
            near = [value + 1, value - 1, term, last_index, last_index - 1, 0, 1, (1 << 62) - 1]
            struct.pack_into("<Q", changed, at, rng.choice([*near, 1 << 32]) % (1 << 64))
        elif how == 2 and body:
            changed[rng.randrange(len(body))] = rng.randrange(256)
        elif how == 3:
            return body[: rng.randrange(len(body) + 1)]
        return bytes(changed)

    def _rewritten(self, body: bytes) -> bytes:
        """Change a number in an append's last batch, and have its checksum fit."""
        at = APPEND_BYTES
        while at + int.from_bytes(body[at : at + 4], "little") < len(body):
            at += int.from_bytes(body[at : at + 4], "little")
        batch = bytearray(body[at:])
        place = 4 * self.rng.randrange(2, min(len(batch) // 4, 24))
        (value,) = struct.unpack_from("<I", batch, place)
        value = self.rng.choice([0, 1, value + 1, value - 1, (1 << 32) - 1, 1 << 20])
        struct.pack_into("<I", batch, place, value % (1 << 32))
        struct.pack_into("<I", batch, 4, zlib.crc32(memoryview(batch)[8:]))
        return body[:at] + bytes(batch)
