"""A session leaves its connection, which stays open as a standby."""

import pytest

from folkmoot.core.protocol.client_frames import QUESTION_BODY, FrameType, encode
from tests.support.replica.links import ADD, Client, served


def test_a_detached_connection_gets_no_results_until_the_session_resumes_on_it():
    client = Client(world := served())
    client.send(client.commands(ADD))
    client.tell(encode(FrameType.DETACH, client.session_id))
    world.until(lambda: world[1].replica.multiplexer.sessions.get(client.session_id).sequence)
    world.step()
    assert (len(client.heard(FrameType.WELCOME)), client.answered) == (2, 0)
    assert not client.connection.has_session
    client.tell(encode(FrameType.RESUME_SESSION, client.session_id, b"secret %9d" % 1, 0, 1))
    world.until(lambda: client.answered == 1)


@pytest.mark.parametrize(("offset", "reason"), [(0, "unanswered requests"), (1, "DETACH for")])
def test_a_detach_with_a_pending_read_or_for_another_session_closes_the_connection(offset, reason):
    client = Client(served())
    client.send((FrameType.READ, 0, QUESTION_BODY))
    client.tell(encode(FrameType.DETACH, client.session_id + offset))
    client.world.step()
    assert reason in client.heard(FrameType.REFUSED)[0][1]
    assert len(client.heard(FrameType.WELCOME)) == 1
