"""What is too large for the servers' frames, and what else the traffic of a session keeps."""

from __future__ import annotations

import pytest

from folkmoot.client.session.effects import SessionEffects
from folkmoot.client.session.pipeline import Command
from folkmoot.client.session.queries import Query
from folkmoot.client.session.resources import Target
from folkmoot.client.session.traffic import PAUSE_S, Traffic
from folkmoot.core.config import ClientConfig, LimitsConfig, with_told_limits
from folkmoot.core.errors import TooLarge
from folkmoot.core.protocol.client_frames import PART_BYTES, FrameType, parts_max
from folkmoot.core.protocol.releases import FINISHING
from folkmoot.core.types import Consistency
from tests.support.core.client_driver import Driver, client_with_target

FRAME_BYTES = 4096
ROOM_BYTES = FRAME_BYTES - 64
"""What such a frame takes of operations."""


def told(traffic: Traffic, **limits: int) -> SessionEffects:
    """A server tells these limits."""
    effects = SessionEffects()
    traffic.apply_limits(with_told_limits(LimitsConfig(), limits), effects)
    return effects


def sized(size_bytes: int) -> Command:
    """A command that has so many bytes in a frame, at least 300."""
    target = Target("n", "counter", 1, {})
    return Command(
        target, "a", (b"x" * (size_bytes - 6 - len(target.head(target.config, fenced=False))),)
    )


def test_only_oversized_queued_requests_fail_when_the_limits_arrive() -> None:
    traffic = Traffic(ClientConfig())
    fits, large = sized(ROOM_BYTES), sized(ROOM_BYTES + 1)
    query = Query(large.target, "get", (b"x" * FRAME_BYTES,), Consistency.LINEARIZABLE)
    traffic.pipeline.issue(fits)
    traffic.pipeline.issue(large)
    traffic.reads.issue(query, 0)
    assert told(traffic, frame_bytes_max=FRAME_BYTES).answers == [large, query]
    assert type(large.error) is type(query.error) is TooLarge
    assert (len(traffic.pipeline.take_frames(7, 0, 0.0)), traffic.take_reads()) == (1, [])


def test_commands_that_each_fit_are_spread_over_frames_that_the_server_takes() -> None:
    traffic = Traffic(ClientConfig())
    told(traffic, frame_bytes_max=FRAME_BYTES)
    for _ in range(2):
        traffic.pipeline.issue(sized(FRAME_BYTES // 2))
    assert len(traffic.pipeline.take_frames(7, 0, 0.0)) == 2


@pytest.mark.parametrize(("more", "is_refused"), [(0, False), (1, True)])
def test_an_operation_may_have_as_many_parts_as_a_frame(more: int, is_refused: bool) -> None:
    traffic = Traffic(ClientConfig())
    told(traffic, frame_bytes_max=1 << 16)
    command = Command(traffic.targets.directory, "a", ([[]] * (parts_max(1 << 16) - 1 + more),))
    assert (traffic.too_large(command) is not None) == is_refused


@pytest.mark.parametrize(
    ("limits", "is_refused"),
    [
        ({"session_window": 3, "frame_operations_max": 3, "frame_bytes_max": FRAME_BYTES}, False),
        ({"session_window": 2}, True),
        ({"frame_operations_max": 2}, True),
        ({"frame_bytes_max": FRAME_BYTES - 1}, True),
    ],
)
def test_commands_that_are_together_all_end_where_no_frame_can_have_them(
    limits: dict[str, int], is_refused: bool
) -> None:
    traffic, target = Traffic(ClientConfig()), Target("n", "counter", 1, {})
    of_parts = Command(target, "a", ([[]] * 9,))
    rest_bytes = ROOM_BYTES - 1000 - 10 * PART_BYTES - len(target.head(target.config, fenced=False))
    group = [of_parts, sized(1000), sized(rest_bytes)]
    traffic.pipeline.issue_together(group)
    assert told(traffic, **limits).answers == (group if is_refused else [])
    assert len(traffic.pipeline.take_frames(7, 0, 0.0)) == (0 if is_refused else 1)


def test_too_many_commands_together_end_as_they_are_issued() -> None:
    client = Driver().ready(limits={"frame_operations_max": 1})
    group = [sized(300), sized(300)]
    client.core.issue_together(group)
    client.turn()
    assert [type(one.error) for one in client.answers] == [TooLarge, TooLarge]


def test_closing_resources_does_not_count_as_asked_by_the_application() -> None:
    client = Driver().ready()
    traffic, first, second = client.core.traffic, client.opened("a", 5), client.opened("b", 6)
    traffic.release(first)
    client.turn()
    client.results(3, 30, [5])  # it stays open, and is closed again with the next
    traffic.release(second)
    client.read(client.target(), Consistency.LINEARIZABLE)
    assert (client.core.pipeline.issued, traffic.asked_by_application) == (5, 3)


def test_an_answer_does_not_bring_back_a_target_that_was_released_meanwhile() -> None:
    client, target = client_with_target()
    client.do(target)
    client.core.traffic.release(target)
    client.results(2, 30, None)
    client.event(31, 0, "tick")
    assert client.events == []


def test_a_due_probe_is_sent_once():
    client = Driver().ready()
    client.core.pipeline.is_probe_due = True
    for _ in range(2):
        client.do(client.target())
    assert len(client.frames(FrameType.KEEP_ALIVE)) == 1


def test_commands_refused_during_an_upgrade_are_repeated_after_a_pause():
    client = Driver().ready()
    client.do(client.target())
    client.receive(FrameType.REFUSED_COMMANDS, 1, FINISHING, "upgrading")
    (first,) = client.frames(FrameType.COMMANDS)
    client.wait(PAUSE_S)
    assert client.frames(FrameType.COMMANDS) == [first, first]
