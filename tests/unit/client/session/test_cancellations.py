"""When a client sends CANCEL."""

import anyio
import pytest

from folkmoot.client.session import cancellations
from folkmoot.client.session.pipeline import Command
from folkmoot.core.errors import OutcomeUnknown
from folkmoot.core.protocol.client_frames import FrameType
from tests.support.core.client_driver import Driver
from tests.support.core.clients import in_virtual_time, world

SUPPORTED = {"cancel": True}


def cancel(client, *commands):
    for command in commands:
        client.core.cancel(command)
    client.turn()
    return [sequences for _, sequences in client.frames(FrameType.CANCEL)]


def test_cancel_is_sent_once_per_connection_until_answered():
    client = Driver().ready(limits=SUPPORTED)
    target = client.opened()
    first, _, third = (client.do(target) for _ in range(3))
    assert cancel(client, first, third) == [[2, 4]]
    client.sent.clear()
    assert cancel(client, first) == []
    client.results(2, 30, None)
    client.lose()
    client.wait(0.05)
    client.accept(limits=SUPPORTED)
    client.session(sequence=2)
    assert cancel(client) == [[4]]


@in_virtual_time
async def test_timeout_and_cancellation_cancel_a_command_but_not_an_explicit_send():
    async with world() as (client, server, _):
        counter, cancelled = client.resource("n", "counter"), []
        await counter.command("add", 0)
        client.core.cancel = cancelled.append
        server.hold()
        with pytest.raises(OutcomeUnknown):
            await counter.command("add", 1, timeout=0.01)
        with anyio.move_on_after(0.01):
            await counter.command("add", 1)
        with pytest.raises(OutcomeUnknown):
            await counter.send("add", 1).wait(0.01)
        assert [call.sequence for call in cancelled] == [2, 3]
        server.release()


def test_transaction_is_cancelled_whole_or_not_at_all():
    client = Driver().ready(limits=SUPPORTED)
    target = client.opened()
    first, second = Command(target, "add", (1,)), Command(target, "add", (2,))
    marker = Command(client.core.targets.directory, "together", (2,))
    client.core.issue_together([marker, first, second])
    client.turn()
    assert cancel(client, second) == []
    assert cancel(client, first) == [[2, 3, 4]]


def test_reused_sequence_number_is_not_cancelled():
    client = Driver().ready(limits=SUPPORTED)
    target = client.opened()
    refused = client.do(target)
    client.receive(FrameType.REFUSED_COMMANDS, 2, "overloaded", "full")
    assert client.do(target).sequence == refused.sequence
    assert cancel(client, refused) == []


def test_cancel_frames_are_split_at_their_limit(monkeypatch):
    monkeypatch.setattr(cancellations, "SEQUENCES_MAX", 2)
    client = Driver().ready(limits=SUPPORTED)
    commands = [client.do(client.target()) for _ in range(5)]
    assert cancel(client, *commands) == [[1, 2], [3, 4], [5]]
    client.results(1, 30, *[[5, None, None]] * 5)
    cancel(client, commands[0])
    assert not client.core._cancellations._connections


def test_a_command_without_a_sequence_number_is_not_cancelled():
    client = Driver().ready(limits=SUPPORTED | {"session_window": 1})
    client.do(client.target())
    assert cancel(client, client.do(client.target())) == []


def test_a_transaction_is_cancelled_once_and_only_after_all_of_it_was_resent():
    client = Driver().ready(limits=SUPPORTED)
    commands = [Command(client.target(), "add", ()) for _ in range(4)]
    client.core.issue_together(commands)
    client.turn()
    pipeline = client.core.pipeline
    cancelled = cancellations.Cancellations(pipeline)
    cancelled.is_supported = True
    for command in commands[1:]:
        cancelled.add(command)
    pipeline.sent_sequence = 3
    assert cancelled.take_frames(7, 1) == []
    pipeline.sent_sequence = 4
    assert len(cancelled.take_frames(7, 1)) == 1
