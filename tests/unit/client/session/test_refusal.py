"""A client that is refused a session at a limit pauses before it asks again."""

from itertools import pairwise

from folkmoot.client.session.refusal import POLL_S
from folkmoot.client.session.renewal import Credential
from folkmoot.core.protocol.client_frames import FrameType
from tests.support.core.client_driver import Driver


def refuse(client):
    client.accept()
    client.receive(FrameType.REFUSED, "limit_exceeded", "too many sessions")


def pause_after_refusal(client):
    refuse(client)
    refused_at = client.now
    client.wait_for_attempt()
    return client.now - refused_at


def test_each_refusal_is_followed_by_a_longer_pause():
    client = Driver()
    pauses = [pause_after_refusal(client) for _ in range(4)]
    assert pauses[-1] > 4 * POLL_S
    assert all(earlier < later for earlier, later in pairwise(pauses))


def test_a_new_credential_ends_the_pause():
    client, tokens = Driver(), ["old"]
    client.core.connector.renewal.follow(lambda: Credential(tokens[-1]))
    for _ in range(4):
        pause_after_refusal(client)
    refuse(client)
    attempts = len(client.connecting)
    client.wait(4 * POLL_S)
    assert len(client.connecting) == attempts
    tokens.append("new")
    client.wait(2 * POLL_S)
    assert len(client.connecting) > attempts
