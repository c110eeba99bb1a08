"""Commands are encoded again, in their order, when the codec record is not the assumed one."""

import pytest

from folkmoot.client.session.codec_state import Encoding
from folkmoot.client.session.pipeline import Command
from folkmoot.core.errors import RemoteProtocolError, TooLarge, UsageError
from folkmoot.core.protocol.client_frames import FrameType
from folkmoot.core.protocol.codec_record import (
    CODEC_KEY,
    DEFAULT_CODEC,
    CodecClaim,
    CodecMismatch,
    claim_in,
    encode_refusal,
)
from folkmoot.core.types import Consistency
from tests.support.core.client_driver import Driver
from tests.support.core.session_parts import Withdraw

LIMITS = {CODEC_KEY: 1, "frame_bytes_max": 4096}


@pytest.fixture
def client():
    return Driver().ready(limits=LIMITS)


@pytest.fixture
def target(client):
    return client.core.targets.make("n", "map", 1, {})


def write(target, name="a", convert=lambda args, codec: (codec,)):
    """Return a command whose argument is the name of the codec that encoded it."""
    command = Command(target, name, (DEFAULT_CODEC,))
    command.claim_codec(Encoding(DEFAULT_CODEC, convert), name, (DEFAULT_CODEC,), None)
    command.is_alone = True
    return command


def send(client, *commands):
    for command in commands:
        client.core.issue(command)
    client.turn()
    client.sent.clear()


def operations(client):
    return [one for frame in client.frames(FrameType.COMMANDS) for one in frame[4]]


def written(client):
    return [f"{name} {args[0]}" for _, name, args in operations(client)]


def refuse(client):
    client.receive(
        FrameType.REFUSED_COMMANDS, 1, CodecMismatch.code, encode_refusal(30, {1: "json"})
    )


def mismatches(*offsets):
    return [[offset, CodecMismatch.code, "mismatch", "json"] for offset in offsets]


def test_a_write_starts_in_the_hinted_codec(client, target):
    target.codec.hint = "json"
    client.core.issue(command := write(target))
    client.turn()
    assert (written(client), command.claim) == (["a json"], CodecClaim("json", follows=True))


def test_a_refusal_converts_only_the_commands_that_follow_that_record(client, target):
    other = client.core.targets.make("other", "map", 1, {})
    explicit, plain = write(target, "c", None), Command(target, "d", ("key",))
    send(client, write(target), write(other, "b"), explicit, plain, write(target, "e"))
    client.read(target, Consistency.SEQUENTIAL)
    send(client)
    refuse(client)
    assert written(client) == ["a json", "b msgpack", "c msgpack", "d key", "e json"]
    assert (target.codec.record, client.answers) == ("json", [])
    assert len(client.frames(FrameType.READ)) == 1


@pytest.mark.parametrize(
    ("value", "count", "error"),
    [(object(), 2, UsageError), (bytes(5000), 1, TooLarge), (bytes(3000), 2, TooLarge)],
    ids=["not encodable", "too large", "too large together"],
)
def test_a_failed_conversion_ends_the_whole_transaction(client, target, value, count, error):
    commands = [write(target, convert=lambda args, codec: (value,)) for _ in range(count)]
    client.core.issue_together(commands)
    send(client)
    refuse(client)
    assert (client.answers, written(client)) == (commands, [])
    assert {type(one.error) for one in commands} == {error}


def test_mismatched_commands_are_repeated_unless_a_later_one_was_applied(client, target):
    unused = client.opened("unused", 6)
    commands = [write(target, name) for name in "abcd"]
    send(client, *commands)
    client.core.traffic.release(unused)
    send(client)
    client.results(2, 30, None, [5, None, None], None, None, None, errors=mismatches(0, 2, 3))
    assert written(client) == ["c json", "d json"]
    assert client.answers[:-1] == commands[:2]


@pytest.mark.parametrize("obstacle", ["transaction", "later command", "other error"])
def test_an_error_is_reported_if_the_command_cannot_be_repeated(client, target, obstacle):
    command = write(target)
    command.is_alone = obstacle != "transaction"
    send(client, command)
    if obstacle == "later command":
        send(client, write(target))
    errors = [[0, "bad_command", "no", None]] if obstacle == "other error" else mismatches(0)
    client.results(1, 30, None, errors=errors)
    assert (client.answers, written(client)) == ([command], [])


@pytest.mark.parametrize(("is_left", "resource_id"), [(False, 5), (True, 0)])
def test_a_resent_claim_is_marked(client, target, is_left, resource_id):
    target.learn(5)
    send(client, command := write(target))
    if is_left:
        target.leave()
    config = {CODEC_KEY: [DEFAULT_CODEC, True, resource_id, True]}
    for _ in range(2):
        client.lose()
        client.wait_for_attempt()
        client.accept(limits=LIMITS)
        client.session()
        assert operations(client)[-1] == [["n", "map", 1, config], "a", [DEFAULT_CODEC]]
        assert client.core.pipeline.flight_bytes == len(command.body)


def test_the_size_limit_reserves_space_for_a_claim(client, target):
    target.learn(5)
    command = Command(target, "a", (bytes(4000),))
    assert client.core.traffic.too_large(command) is None
    command.claim = CodecClaim("json")
    assert isinstance(client.core.traffic.too_large(command), TooLarge)


def test_a_read_by_name_returns_its_value_and_learns_the_record(client, target):
    query = client.read(target, Consistency.LINEARIZABLE)
    client.turn()
    for malformed in 3, "ab", [3]:
        with pytest.raises(RemoteProtocolError, match="value, codec record"):
            client.core.reads.answer(1, 30, [malformed], None, [])
    client.receive(FrameType.READ_RESULTS, 1, 30, [[3, "json"]], None)
    assert (query.value, target.codec.record) == (3, "json")


@pytest.mark.parametrize(("kind", "is_pinned"), [(Command, True), (Withdraw, False)])
def test_a_resent_write_with_new_arguments_stays_bound_to_its_resource(client, kind, is_pinned):
    target = client.opened()
    command = kind(target, "add", (1,))
    command.arguments = {"high": 3}
    send(client, command)
    client.lose()
    client.wait_for_attempt()
    client.accept(limits=LIMITS)
    client.session(sequence=1)
    ((reference, _, _),) = operations(client)
    config = reference[3]
    assert (CODEC_KEY in config and claim_in(config).resource_id == target.id) is is_pinned
