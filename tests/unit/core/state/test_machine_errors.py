"""What a machine raises never speaks for the servers: whatever its code or its text is."""

from __future__ import annotations

from typing import Any

import pytest

from folkmoot.core.errors import (
    AnswerTooLarge,
    CommandError,
    Fenced,
    Overloaded,
    ResourceBroken,
    ResourceDeleted,
    ResultExpired,
    SequenceGap,
    SessionExpired,
    StorageFull,
)
from folkmoot.core.protocol.client_frames import FrameType, encode_commands, error_fields
from folkmoot.core.state.machine import Context, QueryContext, Registry, command, query
from tests.search.fuzz.clients import pack
from tests.search.fuzz.conversation import Conversation
from tests.support.core.scratch import Client, Log, Scratch, named
from tests.support.replica.raw_caller import Caller


class Mute(Exception):
    def __str__(self) -> str:
        raise KeyError("no text")


def coded(code: Any) -> CommandError:
    """Make an error whose class a user has given this code."""
    error: CommandError = type("Own", (CommandError,), {"code": code})("no", [1])
    return error


SPEAKING = [
    *(kind("no", [1]) for kind in (SequenceGap, ResultExpired, ResourceDeleted, ResourceBroken)),
    AnswerTooLarge("no", [1]),
    *(coded(kind.code) for kind in (Overloaded, SessionExpired, StorageFull)),
]
"""What servers say of a session, a resource or themselves."""
STRANGE = [(coded(7), "int"), (coded([]), "list"), (coded("é"), "é"), (coded("x" * 65), "x" * 65)]
ERRORS = [(error, error.code) for error in SPEAKING] + STRANGE


class Speaking(Scratch):
    """Raises what a test has put here."""

    error: Exception

    @command
    def speak(self, context: Context) -> None:
        raise self.error

    @query
    def answer(self, context: QueryContext) -> None:
        raise self.error


@pytest.fixture
def log() -> Log:
    return Log(registry=Registry.of([Speaking]))


@pytest.fixture
def client(log: Log) -> Client:
    return log.client()


@pytest.mark.parametrize(("error", "code"), ERRORS, ids=lambda one: str(one)[:20])
def test_a_code_of_the_servers_is_answered_as_text(
    log: Log, client: Client, monkeypatch: pytest.MonkeyPatch, error: CommandError, code: str
) -> None:
    monkeypatch.setattr(Speaking, "error", error, raising=False)
    resource = client.open("one")
    for reference in (resource, named("one"), named("new")):
        (results,) = client.send([reference, "speak", []])
        assert results.untaken is None
        assert results.errors == [[0, "command", f"no [{code}]", [1]]]
        with pytest.raises(CommandError, match="no") as caught:
            log.query(reference, "answer")
        assert caught.value.code == "command"
    assert client.do(resource, "add", 1) == 1
    assert log.replay().digest() == log.mux.digest()


@pytest.mark.parametrize("error", [Fenced("no"), coded("my_own")], ids=["fenced", "my_own"])
def test_a_machines_own_code_stays(
    client: Client, monkeypatch: pytest.MonkeyPatch, error: CommandError
) -> None:
    monkeypatch.setattr(Speaking, "error", error, raising=False)
    assert client.do(client.open("one"), "speak")[:2] == [error.code, "no"]


@pytest.mark.parametrize("error", [CommandError(Mute()), Mute()], ids=["refusal", "fault"])  # type: ignore[arg-type]
def test_an_error_that_has_no_text_stops_nobody(
    log: Log, client: Client, monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    """It stopped all servers at that entry, and any of them at a read."""
    monkeypatch.setattr(Speaking, "error", error, raising=False)
    resource = client.open("one")
    with pytest.raises(CommandError) as caught:
        log.query(resource, "answer")
    assert "whose text raised KeyError" in error_fields(caught.value)[1]
    code, message, _ = client.do(resource, "speak")
    assert code == ("command" if isinstance(error, CommandError) else "resource_broken")
    assert message


def test_a_command_that_a_machine_calls_early_is_not_sent_again_for_ever(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The server took it for its own refusal: it proposed the command again and again."""
    monkeypatch.setattr(Speaking, "error", SequenceGap("no", 1), raising=False)
    monkeypatch.setattr("tests.search.fuzz.conversation.REGISTRY", Registry.of([Speaking]))
    world = Conversation(0, count=1)
    world.members.start()
    world.members.elect()
    caller = Caller(world)
    caller.say((FrameType.OPEN_SESSION, 0, pack([b"sixteen bytes ..", 50_000, ""])))
    world.members.run(0.1)
    body = encode_commands(caller.session_id, 1, 0, 0, [[named("one"), "speak", []]])
    caller.say((FrameType.COMMANDS, 0, body))
    world.members.run(1.0)
    index = world.members.leader.replica.multiplexer.index
    world.members.run(10.0)
    assert world.members.leader.replica.multiplexer.index == index
    results = [fields for frame_type, fields in caller.said if frame_type == FrameType.RESULTS]
    assert [fields[3] for fields in results] == [[[0, "command", "no [sequence_gap]", 1]]]
