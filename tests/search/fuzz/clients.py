"""The clients of a conversation: strangers, which keep to no rule, and one that does.

Pure: what they send comes from a generator, and goes into the inbox of a member; what the server
sends is decoded at once, and what it cannot decode is a finding.
"""

from __future__ import annotations

from itertools import takewhile
from random import Random
from typing import TYPE_CHECKING, Any

import msgpack

from folkmoot.core.errors import LimitExceeded, StorageFull
from folkmoot.core.protocol.batch import COMMANDS_HEADER
from folkmoot.core.protocol.client_frames import PROTOCOL_VERSION, SECRET_BYTES, FrameType, decode
from folkmoot.core.protocol.client_frames import encode_commands as commands_body
from folkmoot.core.protocol.frame import Frame, FrameReader
from folkmoot.core.protocol.levels import PROGRAM_LEVEL
from folkmoot.core.replica.serving.connection import ClientConnection
from folkmoot.core.state.journal import EVICTED
from tests.search.fuzz.clumsy import Clumsy
from tests.search.fuzz.values import HOSTILE, Memory, number, operation
from tests.support.core.careless import Careless

if TYPE_CHECKING:
    from tests.search.fuzz.conversation import Conversation

SECRETS = [bytes([at]) * SECRET_BYTES for at in range(4)]
"""Few, so that strangers come upon one another's sessions."""
FULL_BYTES = 4096
"""A link that holds more takes nothing more from the server until its client has read."""
OPENINGS = (FrameType.OPEN_SESSION, FrameType.RESUME_SESSION)
SAID = (
    *(FrameType.COMMANDS,) * 30,
    *(FrameType.READ,) * 6,
    *(FrameType.KEEP_ALIVE, FrameType.KEEP_ALIVE, FrameType.ADMIN),
    *(FrameType.CLOSE_SESSION, FrameType.CLOSE_SESSION, FrameType.DETACH),
)
"""What a client says that has a session."""
ADMIN = (
    *("status", "sessions", "transfer_leader"),
    *("snapshot_begin", "snapshot_read", "snapshot_end", "unknown"),
)
LEVELS = ("linearizable", "sequential", "lease")


def pack(value: Any) -> bytes:
    """Encode like a client of another make: what our codec would not pass on, too."""
    packed: bytes = msgpack.packb(value, use_bin_type=True, unicode_errors="surrogatepass")
    return packed


def told(frame_type: int, body: bytes) -> str:
    """Say what a frame of a client is, to be printed."""
    header, name = "", FrameType(frame_type).name
    if frame_type == FrameType.COMMANDS and len(body) > COMMANDS_HEADER.size:
        header, body = f"{COMMANDS_HEADER.unpack_from(body)} ", body[COMMANDS_HEADER.size :]
    try:
        return f"{name} {header}{msgpack.unpackb(body, strict_map_key=False)}"
    except ValueError:
        return f"{name} {header}{body!r}"


class Client:
    """One connection, and the state that its client keeps. It is also the server's link."""

    def __init__(self, world: Conversation, node_id: int) -> None:
        self.world = world
        self.member = world.members[node_id]
        world.clients += 1
        self.number = world.clients
        self.frame_bytes_max = 0
        self.unsent_bytes = 0
        self.is_full = False
        self.is_closed = False
        self.session_id = 0
        self.sequence = 0
        """The last one that was sent."""
        self.event_index = 0
        self.answered = 0
        self.memory = Memory(
            own=Clumsy if world.seed % 3 else Careless, extremes=0.1 if world.seed % 4 else 0.6
        )
        self._reader = FrameReader(64 << 20)
        self._held: list[Frame] | None = None
        self._unread: list[bytes] | None = None
        self.backlog = self.member.replica.clients.backlog
        self.connection = ClientConnection(self, self.member.replica.clients.answers.unflushed)
        self.connection.identity = world.identity
        self.member.replica.add_connection(self.connection)

    # the server's end of the link

    def send(self, data: bytes) -> None:
        """Take what the server sends, if the client reads."""
        if self._unread is not None:
            self._unread.append(data)
            self.unsent_bytes += len(data)
            self.is_full = self.unsent_bytes > FULL_BYTES
            return
        for frame_type, _, body in self._reader.feed(data):
            self.heard(FrameType(frame_type), decode(frame_type, body))

    def close(self, reason: str = "") -> None:
        """Close: the server hears of it in its next turn."""
        if not self.is_closed:
            self.is_closed = True
            self.backlog.end(self.connection)

    def abort(self, reason: str) -> None:
        self.close(reason)

    def read(self, is_reading: bool) -> None:
        """Stop to read, or go on."""
        unread, self._unread = self._unread, None if is_reading else self._unread or []
        if is_reading and unread:
            was_full, self.is_full, self.unsent_bytes = self.is_full, False, 0
            self.send(b"".join(unread))
            if was_full:
                self.member.replica.clients.answers.resume_output(self.connection)

    def pause_reading(self) -> None:
        """Keep what the client says."""
        if self._held is None:
            self._held = []

    def resume_reading(self) -> None:
        """Pass on what was kept."""
        held, self._held = self._held, None
        if held:
            self.backlog.add(self.connection, held)

    # the client

    def say(self, *frames: Frame) -> None:
        """Send frames, which arrive together. One that is too large ends the link, as any does."""
        if not self.is_closed and self.member.is_up:
            bytes_max = self.frame_bytes_max or self.member.replica.config.limits.frame_bytes_max
            taken = list(takewhile(lambda frame: len(frame[2]) <= bytes_max, frames))
            self.world.report.frames += len(frames)
            self.world.said.extend((self.world.step, self.number, frame) for frame in frames)
            if self._held is None:
                self.member.replica.clients.receive(self.connection, taken)
            else:
                self._held.extend(taken)
            if len(taken) < len(frames):
                self.close()

    def heard(self, frame_type: FrameType, fields: list[Any]) -> None:
        """Keep what is needed to go on."""
        if frame_type is FrameType.SESSION:
            self.session_id, self.sequence = fields[0], fields[3]
        elif frame_type is FrameType.SESSION_ENDED:
            self.session_id = 0
        elif frame_type is FrameType.REFUSED_COMMANDS:
            self.sequence = fields[0] - 1
        elif frame_type is FrameType.RESULTS:
            self.answered = fields[0] + len(fields[2]) - 1
            self.memory.answer(fields[0], fields[2])
        elif frame_type is FrameType.EVENTS:
            self.event_index = fields[0][-1][0]


HELLO: Frame = (FrameType.HELLO, 0, pack([PROTOCOL_VERSION, "client", b"", PROGRAM_LEVEL, "fuzz"]))


class Stranger(Client):
    """A client that mostly says what makes sense, and now and then anything.

    What no client may say ends its connection, so some strangers hardly ever say it: others' wrong
    frames would never meet a session that is in use.
    """

    def __init__(self, world: Conversation, node_id: int, rng: Random) -> None:
        super().__init__(world, node_id)
        self.wildness = rng.choice((0.0, 0.01, 0.1))
        self._is_opening = False

    def heard(self, frame_type: FrameType, fields: list[Any]) -> None:
        """Know when another session may be opened."""
        super().heard(frame_type, fields)
        if frame_type in (FrameType.SESSION, FrameType.SESSION_ENDED):
            self._is_opening = False
        elif frame_type is FrameType.WELCOME:
            self.session_id = 0

    def talk(self, rng: Random) -> None:
        """Send some frames at once, and perhaps do not read the answers."""
        if rng.random() < 0.1:
            self.read(rng.random() < 0.5)
        greeting = () if self.connection.greeted else (HELLO,)
        self.say(*greeting, *(self._frame(rng) for _ in range(rng.choice((1, 1, 1, 2, 3, 8)))))

    def _frame(self, rng: Random) -> Frame:
        is_wild = rng.random() < self.wildness
        if is_wild:
            kind = rng.choice(list(FrameType))
        elif not self.session_id:
            kind = FrameType.ADMIN if self._is_opening else rng.choice(OPENINGS)
            self._is_opening = True
        else:
            kind = rng.choice(SAID)
        if kind is FrameType.COMMANDS:
            body = self._commands(rng, is_wild)
        else:
            fields = self._fields(rng, kind, is_wild)
            if is_wild and fields and rng.random() < 0.5:
                fields[rng.randrange(len(fields))] = rng.choice(HOSTILE)
            body = pack(fields)
        if is_wild and rng.random() < 0.2:
            body = _damaged(rng, body)
        return kind, 0, body

    def _fields(self, rng: Random, kind: FrameType, is_wild: bool) -> list[Any]:
        some = abs(number(rng, self.memory))
        session = some if is_wild else self.session_id
        secret = rng.choice(SECRETS)
        match kind:
            case FrameType.OPEN_SESSION:
                return [secret, rng.choice((60, 300, 10_000, 1 << 63)), "stranger"]
            case FrameType.RESUME_SESSION:
                ids = self.world.session_ids() or [1]
                first = rng.choice((1, self.sequence + 1, some if is_wild else 1 + some // 2))
                return [some if is_wild else rng.choice(ids), secret, rng.choice((0, some)), first]
            case FrameType.CLOSE_SESSION | FrameType.DETACH:
                return [session]
            case FrameType.KEEP_ALIVE:
                return [session, self.answered, self.event_index, some]
            case FrameType.READ:
                count = rng.choice((0, 1, 3, 20))
                operations = [operation(rng, self.memory, "queries") for _ in range(count)]
                after, at_least = rng.choice((0, self.sequence, some)), rng.choice((0, 0, 0, some))
                return [some, rng.choice(LEVELS), at_least, after, operations]
            case FrameType.ADMIN:
                args = [rng.choice((0, 1, -1, some)) for _ in range(rng.choice((0, 1, 1, 3)))]
                return [some, rng.choice(ADMIN), args]
        return [rng.choice(HOSTILE) for _ in range(rng.randrange(5))]

    def _commands(self, rng: Random, is_wild: bool) -> bytes:
        count = rng.choice((1, 1, 3, 9))
        operations = [operation(rng, self.memory, "commands") for _ in range(count)]
        marks = [self.session_id, self.sequence + 1, self.answered, self.event_index]
        self.memory.ask(self.sequence + 1, operations)
        self.sequence += count
        if rng.random() < 0.05:
            marks[rng.choice((2, 3))] = abs(number(rng, self.memory))
        if is_wild:
            marks[rng.choice((0, 1))] = abs(number(rng, self.memory))
        return COMMANDS_HEADER.pack(*marks) + pack(operations)


class Dismissed(Exception):
    """A stranger has ended the regular session. Without access rules anybody may do that."""


class Regular(Client):
    """A client that does what clients do, and must be served whatever the others do.

    Its session outlives its connections. It has at most one command in flight.
    """

    SECRET = b"a regular client"

    def __init__(self, world: Conversation, node_id: int, before: Regular | None) -> None:
        super().__init__(world, node_id)
        opening: list[Any] = [self.SECRET, 10**9, "regular"]
        if before is None:
            self.say(HELLO, (FrameType.OPEN_SESSION, 0, pack(opening)))
        else:
            opening = [before.session_id, self.SECRET, before.event_index, before.sequence + 1]
            self.say(HELLO, (FrameType.RESUME_SESSION, 0, pack(opening)))

    def ask(self) -> None:
        """Write something that must be taken; `has_answer` says when that is done."""
        self.sequence += 1
        write: list[Any] = [["regular", "map", 1, {}], "set", ["key", b"value"]]
        if self.world.was_low:
            write[1:] = ["delete", ["key"]]  # which is taken whether there is room or not
        body = commands_body(self.session_id, self.sequence, self.sequence - 1, 0, [write])
        self.say((FrameType.COMMANDS, 0, body))

    @property
    def has_answer(self) -> bool:
        """Whether the last command is answered."""
        return self.answered == self.sequence

    def heard(self, frame_type: FrameType, fields: list[Any]) -> None:
        """Take an answer, which must be a good one."""
        super().heard(frame_type, fields)
        if frame_type is FrameType.REFUSED_COMMANDS and fields[1] == StorageFull.code:
            assert self.world.was_low, fields
            self.sequence -= 1  # its map is gone, and there is no room to make one
            return
        if frame_type is FrameType.SESSION_ENDED and not self.world.identity:
            ended = self.world.twin.journal.ended.get(fields[0])  # who was away hears "unknown"
            if (ended.why if ended else fields[1]) == EVICTED:
                raise Dismissed
        bad = (FrameType.REFUSED, FrameType.REFUSED_COMMANDS, FrameType.SESSION_ENDED)
        assert frame_type not in bad, f"a regular client got {frame_type.name} {fields}"
        if frame_type is FrameType.RESULTS:
            # Its map may have been deleted, and what room there was for another be taken.
            errors = [
                error
                for error in fields[3] or ()
                if error[1] != LimitExceeded.code and "there is no map" not in error[2]
            ]
            assert not errors, f"a regular client's command was answered with {errors}"


def _damaged(rng: Random, body: bytes) -> bytes:
    """The bytes with one changed, left out or put in, or cut off."""
    at = rng.randrange(len(body) + 1)
    some = rng.randbytes(1)
    return rng.choice((body[:at], body[:at] + some + body[at + 1 :], body[:at] + some + body[at:]))
