"""The chain of a session's events, and what it makes of frames that are wrong."""

from __future__ import annotations

import pytest

from folkmoot.client.session.events import BROKEN, DELETED, Event, EventChain, end_of_resource
from folkmoot.client.session.resources import Target, Targets
from folkmoot.core.errors import RemoteProtocolError, ResourceBroken, ResourceDeleted
from folkmoot.core.protocol.client_frames import COMPLETE, DIRECTORY, FrameType
from folkmoot.core.protocol.codec import pack
from folkmoot.core.protocol.codec_record import CODEC_KEY
from folkmoot.core.protocol.lease_scope import LEASE_ENDED
from folkmoot.core.protocol.unacknowledged_bytes import weight_of_events
from tests.support.core.client_driver import client_with_target

TICK = pack([5, "tick", None])


def chain_with_target() -> tuple[EventChain, Target]:
    """The target is resource 5."""
    targets = Targets()
    target = targets.make("n", "counter", 1, {})
    target.learn(5)
    targets.learned(target)
    return EventChain(targets), target


def test_new_events_are_to_be_acknowledged_also_where_nobody_holds_their_resource() -> None:
    (chain, target), new = chain_with_target(), list[Event]()
    events = [pack([6, "tick", None]), TICK]
    assert chain.receive([[10, 0, events], [10, 0, events]], new) == (2, weight_of_events(events))
    assert new == [Event(10, "tick", None, len(TICK), target)]


def test_the_chain_of_a_new_session_begins_anew() -> None:
    chain, _ = chain_with_target()
    chain.receive([[10, 0, [TICK]]], [])
    chain.session_ended()
    with pytest.raises(RemoteProtocolError, match="0 was received last: some are missing"):
        chain.receive([[20, 10, [TICK]]], [])


@pytest.mark.parametrize(
    ("kind", "payload", "is_deleted"),
    [(DELETED, None, True), (DELETED, "a key", False), ("tick", None, False)],
)
def test_a_machines_own_event_does_not_delete_its_resource_whatever_it_is_called(
    kind: str, payload: object, is_deleted: bool
) -> None:
    chain, target = chain_with_target()
    chain.receive([[10, 0, [pack([5, kind, payload])]]], [])
    assert target.deleted == is_deleted


@pytest.mark.parametrize("batch", [7, [10, 0], [10, "0", []]])
def test_a_malformed_event_batch_is_a_protocol_error(batch: object) -> None:
    with pytest.raises(RemoteProtocolError, match="a batch must be"):
        chain_with_target()[0].receive([batch], [])


@pytest.mark.parametrize("event", ["text", pack(7), pack([5, "tick"]), pack([5, 6, None])])
def test_a_batch_with_what_is_no_event_is_refused_as_a_whole(event: object) -> None:
    (chain, _), new = chain_with_target(), list[Event]()
    with pytest.raises(RemoteProtocolError, match="an event must be"):
        chain.receive([[10, 0, [TICK, event]]], new)
    assert (new, chain.last) == ([], 0)


def test_the_users_of_a_resource_learn_whether_it_broke_or_was_deleted() -> None:
    assert type(end_of_resource(BROKEN, "KeyError", 10, "n")) is ResourceBroken
    assert type(end_of_resource(DELETED, None, 10, "n")) is ResourceDeleted


@pytest.mark.parametrize(("source", "record"), [(DIRECTORY, "json"), (6, "")])
def test_only_the_directory_changes_a_codec_record(source: int, record: str) -> None:
    (chain, target), new = chain_with_target(), list[Event]()
    chain.receive([[10, 0, [pack([source, CODEC_KEY, [one, "json"]]) for one in (5, 9)]]], new)
    assert (target.codec.record, new) == (record, [])


@pytest.mark.parametrize(("source", "count"), [(DIRECTORY, 1), (6, 0)])
def test_only_the_directory_ends_a_lease(source: int, count: int) -> None:
    (chain, _), new = chain_with_target(), list[Event]()
    chain.receive([[10, 0, [pack([source, LEASE_ENDED, [3, "expired"]])]]], new)
    assert [one.payload for one in new] == [[3, "expired"]] * count


@pytest.mark.parametrize("kind", [CODEC_KEY, LEASE_ENDED])
@pytest.mark.parametrize("payload", [None, [5], ["5", "json"]])
def test_malformed_directory_events_are_refused(kind: str, payload: object) -> None:
    with pytest.raises(RemoteProtocolError):
        chain_with_target()[0].receive([[10, 0, [pack([DIRECTORY, kind, payload])]]], [])


@pytest.mark.parametrize(("flags", "complete"), [(0, 0), (COMPLETE, 31)])
def test_only_a_marked_frame_completes_the_events_up_to_its_last_index(flags, complete):
    client, _ = client_with_target()
    client.hear([(FrameType.EVENTS, flags, pack([[[30, 0, [TICK]], [31, 30, [TICK]]]]))])
    assert client.core.traffic.events.complete == complete
