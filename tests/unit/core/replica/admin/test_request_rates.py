"""Request rates: what is counted, for how long, and who may see it."""

import pytest

from folkmoot.core.protocol.client_frames import QUESTION_BODY, READ, FrameType
from folkmoot.core.protocol.codec import pack
from folkmoot.core.replica.admin.session_requests import RATES_MAX
from folkmoot.core.replica.serving.request_rate import RequestRate
from folkmoot.server.joining import RESPONSE_BYTES_MAX
from tests.support.replica.links import ADD, Client, served


@pytest.mark.parametrize(
    ("busy_s", "asked_at", "expected"),
    [(0.1, 0.1, 10), (2, 2, 100), (5, 5, 100), (63, 63, 100), (4, 8, 50), (63, 73, 0), (2, 1e6, 0)],
)
def test_a_rate_covers_the_last_seconds(busy_s, asked_at, expected):
    rate = RequestRate(1000)
    for tenth in range(round(busy_s * 10)):
        rate.add(10, 1000 + tenth / 10)
    assert rate.per_second(1000 + asked_at) == pytest.approx(expected)


@pytest.mark.parametrize("is_instant", [False, True])
def test_operations_count_and_signs_of_life_do_not(is_instant):
    world = served()
    idle, reader, writer = Client(world), Client(world), Client(world)
    world.step()
    world.until(lambda: world.now < world[1].replica.timer.poll_at)
    read = pack([7, "linearizable", 0, 0, [[0, "find", ["x"]]]])
    for client, body in (idle, QUESTION_BODY), (reader, read), (reader, read):
        if is_instant:
            assert not client.clients.receive(client.connection, [(READ, 0, body)])
        else:
            client.send((READ, 0, body))
    idle.acknowledge()
    writer.send(writer.commands(ADD, ADD, ADD))
    world.until(lambda: writer.answered == 3 and idle.heard(FrameType.READ_RESULTS))
    assert world[1].replica.session_requests.request_rates(world.now) == [
        (writer.session_id, 3, 0),
        (reader.session_id, 0, 2),
        (idle.session_id, 0, 0),
    ]


def test_the_longest_response_fits_between_members():
    assert len(pack([[1 << 62, 0.1, 0.1]] * RATES_MAX)) + 100 < RESPONSE_BYTES_MAX
