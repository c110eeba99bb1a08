"""A client keeps to the limits that its servers tell it in the greeting."""

from __future__ import annotations

from typing import Any

import anyio
import pytest

from folkmoot.client.session.queries import Query
from folkmoot.core.config import ClientConfig, LimitsConfig, limits_for_clients, with_told_limits
from folkmoot.core.errors import ConfigError, TooLarge
from folkmoot.core.protocol.batch import Group, Kind
from folkmoot.core.protocol.client_frames import FrameType, encode_commands
from folkmoot.core.replica.outstanding_commands import OutstandingCommands
from folkmoot.core.types import Consistency
from tests.support.core.client_driver import Driver
from tests.support.core.clients import counter, pair

COMMANDS, READ = FrameType.COMMANDS, FrameType.READ


def told(**limits: int) -> dict[str, Any]:
    """What a server with these limits says."""
    return limits_for_clients(LimitsConfig(**limits))


def sequences(client: Driver) -> list[tuple[int, int]]:
    """(First sequence, number of commands) of each frame that was sent."""
    return [(frame[1], len(frame[4])) for frame in client.frames(COMMANDS)]


def welcomed(**limits: int) -> Driver:
    return Driver(ClientConfig()).ready(limits=told(**limits))


def test_the_window_is_the_servers() -> None:
    client = welcomed(session_window=3)
    target = client.opened()
    for _ in range(8):
        client.issue(target)
    client.turn()
    assert sequences(client) == [(2, 3)]
    client.results(2, 30, 1, 2)
    assert sequences(client) == [(2, 3), (5, 2)]


def test_the_window_in_bytes_is_the_smaller_of_both() -> None:
    """Who keeps to it is always read, so its signs of life arrive however slow the log is."""
    client = welcomed(session_window_bytes=4096)
    target = client.opened()
    for _ in range(8):
        client.do(target, "add", b"x" * 1000)
    assert len(client.frames(COMMANDS)) == 4
    client.results(2, 30, 1)
    assert len(client.frames(COMMANDS)) == 5


def test_no_client_is_told_to_send_more_than_the_server_has_room_for() -> None:
    """Reproduces small writes that an idle server refused, as they came in one large frame."""
    assert told(pending_bytes_max=1 << 16)["session_window_bytes"] == 1 << 15


def test_a_client_that_keeps_to_the_window_is_never_left_unread() -> None:
    outstanding = OutstandingCommands(bytes_max=1 << 30, session_bytes_max=4096, retry_s=1.0)
    outstanding.attach(7, 2)
    client = welcomed(session_window_bytes=4096)
    target = client.opened()
    for number in range(200):
        client.do(target, "add", b"x" * (number % 60))
    frames = client.frames(COMMANDS)
    assert len(frames) > 50
    for frame in frames:
        body = encode_commands(*frame)
        assert not outstanding.must_wait(7, len(body))
        outstanding.add_commands(7, Group(Kind.COMMANDS, len(frame[4]), body), 0.0)


def check_sent_by_twos(client: Driver) -> None:
    """Five commands and five reads leave in frames of two, also when they are sent again."""
    assert sequences(client) == [(2, 2), (4, 2), (6, 1)]
    assert [len(frame[4]) for frame in client.frames(READ)] == [2, 2, 1]
    client.lose()
    client.sent.clear()
    client.reconnect(sequence=1)
    assert sequences(client) == [(2, 2), (4, 2), (6, 1)], "nor when they are sent again"


def test_frames_have_no_more_operations_than_the_server_takes() -> None:
    client = welcomed(frame_operations_max=2)
    target = client.opened()
    for _ in range(5):
        client.issue(target)
        client.read(target, Consistency.LINEARIZABLE)
    client.turn()
    check_sent_by_twos(client)


def test_frames_have_no_more_lists_and_dicts_than_the_server_takes() -> None:
    client = welcomed()
    target = client.opened()
    client.core.pipeline.pace_bytes = client.core.pipeline.window_bytes
    for _ in range(5):
        client.issue(target, "add", [[]] * 3000)
        many = ([{"a": 1}] * 1500,)
        client.core.read(Query(target, "get", many, Consistency.LINEARIZABLE, 0))
    client.turn()
    check_sent_by_twos(client)
    error = client.core.traffic.too_large(client.issue(target, "add", [[]] * 40_000))
    assert "consist of 40001 lists, dicts and pairs of dicts; 32768 are allowed" in str(error)


def test_resent_commands_respect_a_smaller_window() -> None:
    client = welcomed(session_window=6)
    target = client.opened()
    for _ in range(6):
        client.issue(target)
    client.turn()
    client.lose()
    client.do(target, "new")
    client.sent.clear()
    client.wait_for_attempt()
    client.accept(limits=told(session_window=2))
    client.session(sequence=1)
    assert sequences(client) == [(2, 2)]
    client.results(2, 30, 1)
    assert sequences(client) == [(2, 2), (4, 1)]
    client.results(3, 33, 1, 2, 3)  # earlier copies of 4 and 5 were in the log
    assert sequences(client) == [(2, 2), (4, 1), (6, 2)]
    client.results(6, 36, 1, 2)
    assert sequences(client)[3:] == [(8, 1)], "what is new comes behind all that is old"


def test_a_queued_command_over_the_servers_frame_limit_raises_too_large() -> None:
    client = Driver(ClientConfig())
    command = client.issue(client.target(), "add", b"x" * 5000)
    query = client.read(client.target(), Consistency.LINEARIZABLE)
    small = told(frame_bytes_max=4500, value_bytes_max=10, key_bytes_max=10, name_bytes_max=10)
    client.ready(limits=small)
    assert isinstance(command.error, TooLarge)
    assert "a frame may have 4500 (frame_bytes_max)" in str(command.error)
    assert not query.answered


def test_a_full_frame_and_its_header_are_within_the_limit() -> None:
    client = welcomed(
        frame_bytes_max=4096 + 30, value_bytes_max=10, key_bytes_max=10, name_bytes_max=10
    )
    target = client.opened()
    client.core.pipeline.pace_bytes = client.core.pipeline.window_bytes
    for _ in range(500):
        client.issue(target, "add", 12345)
    client.core.tick(client.now)
    sizes = [len(data) - 4 for data in client.core.effects(client.now).send]
    assert len(sizes) > 1
    assert max(sizes) <= 4096 + 30


def test_many_bytes_of_answers_are_acknowledged_at_once() -> None:
    """The servers keep them until then, and after so many they take no more commands."""
    client = welcomed(session_result_bytes_max=80_000)
    target = client.opened()
    for sequence in (2, 3):
        client.do(target)
        client.results(sequence, 30 + sequence, b"x" * 6_000)
    assert [frame[1] for frame in client.frames(FrameType.KEEP_ALIVE)] == [3]
    client.do(target)
    client.results(4, 40, b"x" * 11_000)
    assert [frame[1] for frame in client.frames(FrameType.KEEP_ALIVE)] == [3, 4]


def test_limits_that_are_not_known_or_not_told_change_nothing() -> None:
    own = LimitsConfig(session_window=7)
    assert with_told_limits(own, {"moon_phase_max": 3}) == own
    with pytest.raises(ConfigError, match="session_window"):
        with_told_limits(own, {"session_window": "many"})


def test_limits_of_a_release_that_allows_more_lock_nobody_out() -> None:
    other = {"session_window": 1 << 40, "session_event_bytes_max": 1 << 40}
    assert with_told_limits(LimitsConfig(), other).session_event_bytes_max == 1 << 40


async def test_many_additions_under_a_small_window_are_as_many_entries() -> None:
    """Reproduces 540,019 entries for 2,000 additions, where the servers' window was the smaller."""
    async with pair(limits=LimitsConfig(session_window=10)) as (client, server):
        resource = counter(client)
        await resource.command("add", 1)
        before = server.multiplexer.index
        async with anyio.create_task_group() as tasks:
            for _ in range(200):
                tasks.start_soon(resource.command, "add", 1)
        assert server.multiplexer.index - before == 200
        assert client.limits.session_window == 10
