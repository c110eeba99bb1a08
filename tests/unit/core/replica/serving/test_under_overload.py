"""Liveness frames and cancellations at a server whose commands are queued."""

import pytest

from folkmoot.core.protocol.client_frames import QUESTION, QUESTION_BODY, FrameType, encode
from folkmoot.core.replica.serving.backlog import READ_AHEAD_BYTES, READ_AHEAD_FRAMES
from tests.support.replica.links import ADD, Client, put, served


def blocked_client():
    """Return a client whose commands enter the log one frame at a time."""
    client = Client(served(session_window_bytes=4096))
    client.send(*(client.commands(put(3000)) for _ in range(20)))
    client.world.step()
    return client


def test_heartbeats_and_test_reads_overtake_blocked_commands():
    client = blocked_client()
    assert not client.link.paused
    client.acknowledge()
    client.send((FrameType.READ, 0, QUESTION_BODY))
    client.world.until(
        lambda: client.heard(FrameType.KEPT) and client.heard(FrameType.READ_RESULTS)
    )
    assert client.heard(FrameType.READ_RESULTS)[0][0] == QUESTION
    assert client.answered < 5
    client.world.until(lambda: client.answered == 20)


@pytest.mark.parametrize(("count", "size_bytes"), [(1, READ_AHEAD_BYTES), (READ_AHEAD_FRAMES, 1)])
def test_reading_ahead_is_bounded(count, size_bytes):
    client = blocked_client()
    client.send(*(client.commands(put(size_bytes)) for _ in range(count)))
    client.world.step()
    assert client.link.paused
    client.world.until(lambda: client.answered == 20 + count)
    assert not client.link.paused


def test_only_queued_commands_are_cancelled_and_the_rest_keep_their_order():
    world = served()
    client, outstanding = Client(world), world[1].replica.outstanding
    outstanding.pace(1, 1.0)
    client.send(client.commands(ADD, put(100_000)), client.commands(ADD, ADD, put(100_000), ADD))
    world[1].turn()
    client.tell(encode(FrameType.CANCEL, client.session_id, [1, 4, 5, 7]))
    client.send(client.commands(ADD))
    world.until(lambda: client.answered == 7)
    assert [sequence for sequence, value in client.answers.items() if value is None] == [4, 5]
    assert [client.answers[sequence][1][0] for sequence in (1, 3, 6, 7)] == [1, 2, 3, 4]
    assert outstanding.size_bytes == outstanding.in_flight_bytes == 0


@pytest.mark.parametrize(("offset", "sequences"), [(0, [[1]]), (1, [1])])
def test_malformed_or_foreign_cancel_is_refused(offset, sequences):
    client = Client(served())
    client.tell(encode(FrameType.CANCEL, client.session_id + offset, sequences))
    client.world.step()
    assert "CANCEL" in client.heard(FrameType.REFUSED)[0][1]
