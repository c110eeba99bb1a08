"""Frames of clients that once stopped a server, or two together: each with the state it needs."""

from __future__ import annotations

from typing import Any

import pytest

from folkmoot.core.errors import RemoteProtocolError
from folkmoot.core.protocol import client_frames as requests
from folkmoot.core.protocol.batch import COMMANDS_HEADER
from folkmoot.core.protocol.client_frames import FrameType, decode
from tests.search.fuzz.clients import pack
from tests.search.fuzz.conversation import Conversation
from tests.support.replica.raw_caller import Caller


@pytest.fixture
def world() -> Conversation:
    found = Conversation(0, count=1)
    found.members.start()
    found.members.elect()
    return found


@pytest.mark.parametrize(
    ("arguments", "why"),
    [
        ([-1], "sessions: limit is -1: it must lie between 1 and"),
        (["all"], "sessions: limit is str, not int"),
        ([1, 2, 3], "sessions takes 0 to 2 arguments"),
    ],
)
def test_an_operators_question_is_checked_like_a_command(
    world: Conversation, arguments: list[Any], why: str
) -> None:
    caller = Caller(world)
    caller.say((FrameType.ADMIN, 0, pack([7, "sessions", arguments])))
    world.members.run(0.1)
    frame_type, fields = caller.said[-1]
    assert (frame_type, *fields[:2]) == (FrameType.ADMIN_RESULT, 7, "bad_command")
    assert fields[2].startswith(why)


def test_a_session_that_is_opened_again_and_closed_in_one_batch(world: Conversation) -> None:
    """Repeating the opening takes a session over, and the close was under way."""
    first, second = Caller(world), Caller(world)
    opening = (FrameType.OPEN_SESSION, 0, pack([b"sixteen bytes ..", 5000, ""]))
    first.say(opening)
    world.members.run(0.1)
    session_id = first.session_id
    second.say(opening)
    first.say((FrameType.CLOSE_SESSION, 0, pack([session_id])))
    world.members.run(0.1)
    told = [(kind.name, fields[0]) for kind, fields in second.said[-2:]]
    assert told == [("SESSION", session_id), ("SESSION_ENDED", session_id)]
    assert not world.members.leader.replica.multiplexer.sessions.get(session_id)


def test_a_session_is_not_resumed_from_a_sequence_that_no_command_has(world: Conversation) -> None:
    """Its commands would never be in order, and be proposed again for ever."""
    caller = Caller(world)
    caller.say((FrameType.RESUME_SESSION, 0, pack([1, b"sixteen bytes ..", 0, 0])))
    world.members.run(0.1)
    assert caller.said[-1] == (
        FrameType.REFUSED,
        ["protocol", "RESUME_SESSION from sequence 0: the first one is 1"],
    )


@pytest.mark.parametrize(
    ("frame_type", "why"),
    [
        (FrameType.ADMIN, "ADMIN: 1048000 bytes, 16384 are allowed"),
        (FrameType.KEEP_ALIVE, "KEEP_ALIVE: 1048000 bytes, 16384 are allowed"),
        (FrameType.READ_RESULTS, "READ_RESULTS: an array of 4 fields is needed"),
    ],
)
def test_a_megabyte_of_empty_lists_is_refused_before_it_is_built(
    monkeypatch: pytest.MonkeyPatch, frame_type: FrameType, why: str
) -> None:
    def build(data: bytes) -> Any:
        raise AssertionError("built it")

    monkeypatch.setattr(requests, "unpack", build)
    count = 1_048_000 - 5
    with pytest.raises(RemoteProtocolError, match=why):
        decode(frame_type, b"\xdd" + count.to_bytes(4, "big") + b"\x90" * count)


def test_the_field_that_is_wrong_is_named_though_another_has_the_same_value() -> None:
    with pytest.raises(RemoteProtocolError, match="HELLO: field 2 is int"):
        decode(FrameType.HELLO, pack([1, 1, b"", 0, ""]))


@pytest.mark.heavy
@pytest.mark.parametrize("part", [b"\x90", b"\x91\x90", b"\x80", b"\x81\xa0\xc0"])
@pytest.mark.parametrize("frame_type", [FrameType.COMMANDS, FrameType.READ])
def test_a_megabyte_of_lists_inside_of_an_argument_is_refused_while_it_is_decoded(
    world: Conversation, frame_type: FrameType, part: bytes
) -> None:
    """It kept the server's loop busy for a quarter of a second."""
    caller = Caller(world)
    caller.say((FrameType.OPEN_SESSION, 0, pack([b"sixteen bytes ..", 5000, ""])))
    world.members.run(0.1)
    caller.frame_bytes_max = 1 << 21
    count = 1_000_000 // len(part)
    argument = b"\xdd" + count.to_bytes(4, "big") + part * count
    operations = b"\x91\x93\x01\xa3set\x91" + argument
    if frame_type is FrameType.COMMANDS:
        head = COMMANDS_HEADER.pack(caller.session_id, 1, 0, 0)
    else:
        head = b"\x95" + pack([1, "linearizable", 0, 0])[1:]
    caller.say((frame_type, 0, head + operations))
    world.members.run(0.1)
    kind, (code, why) = caller.said[-1]
    assert (kind, code) == (FrameType.REFUSED, "protocol")
    assert "lists, dicts and pairs of dicts: send them in several" in why
