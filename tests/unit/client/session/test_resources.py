"""How a client's operations name their resources, and which of those are to be closed."""

from __future__ import annotations

import itertools
from typing import Any

import pytest

from folkmoot.client.session import resources
from folkmoot.client.session.resources import Target, Targets, check_name
from folkmoot.core.errors import TooLarge, UsageError
from folkmoot.core.protocol.client_frames import DIRECTORY, pack_operation
from folkmoot.core.protocol.codec import unpack
from folkmoot.core.protocol.codec_record import CODEC_KEY, DEFAULT_CODEC, CodecClaim
from tests.search.programs.blocking import at_point


def opened(targets: Targets, name: str = "n", resource_id: int = 5) -> Target:
    target = targets.make(name, "counter", 1, {})
    target.learn(resource_id)
    targets.learned(target)
    return target


def named(target: Target) -> Any:
    """What an operation says for its resource, with a fence as without."""
    plain = unpack(target.head(target.config, fenced=False) + pack_operation("add", ()))
    fenced = unpack(target.head(target.config, fenced=True) + pack_operation("add", (), (1, 2)))
    assert plain[0] == fenced[0]
    return plain[0]


@pytest.mark.parametrize("name", ["", b"bytes", 7])
def test_a_name_is_text_and_not_empty(name: object) -> None:
    with pytest.raises(UsageError, match="must be a non-empty string"):
        check_name(name, 10)


def test_the_length_of_a_name_is_counted_in_bytes() -> None:
    check_name("ää", 4)
    with pytest.raises(TooLarge, match="has 5 bytes"):
        check_name("ääa", 4)


@pytest.mark.parametrize(("type_name", "version"), [(7, 1), ("counter", 0), ("counter", "1")])
def test_a_type_has_a_name_and_a_version_from_one_on(type_name: Any, version: Any) -> None:
    with pytest.raises(UsageError):
        Targets().make("n", type_name, version, {})


def test_an_id_is_used_only_as_long_as_the_session_that_learned_it() -> None:
    targets = Targets()
    target = opened(targets)
    assert (named(target), targets.of(5)) == (5, target)
    targets.session_ended()
    assert (named(target), targets.of(5)) == (["n", "counter", 1, {}], None)


def test_the_directory_has_no_name_and_so_never_forgets_its_id() -> None:
    directory = Targets().directory
    directory.forget()
    assert named(directory) == DIRECTORY


def test_a_refusal_is_over_with_another_configuration_or_once_the_resource_is_open() -> None:
    target = Targets().make("n", "counter", 1, {"wrong": 1})
    target.is_refused = True
    target.configure(2, {"right": 1})
    assert named(target) == ["n", "counter", 2, {"right": 1}]
    assert (target.type_version, target.is_refused) == (2, False)
    target.is_refused = True
    target.learn(5)
    assert not target.is_refused


def test_no_event_finds_a_target_that_was_deleted_or_dropped() -> None:
    targets = Targets()
    deleted, dropped = opened(targets, "a", 5), opened(targets, "b", 6)
    targets.deleted(5, deleted)
    assert targets.drop(dropped)
    assert (targets.of(5), targets.of(6)) == (None, None)
    assert not targets.drop(deleted), "there is nothing to close"


def test_a_resource_that_stayed_open_is_closed_after_its_next_use() -> None:
    targets = Targets()
    old = opened(targets)
    targets.drop(old)
    targets.stays_open(old)
    new = targets.make("n", "counter", 1, {})
    assert targets.take_open() is None
    targets.drop(new)
    assert [targets.take_open(), targets.take_open()] == [old, None]


def test_nothing_stays_to_be_closed_when_the_session_has_ended() -> None:
    targets = Targets()
    target = opened(targets)
    targets.drop(target)
    targets.stays_open(target)
    targets.session_ended()
    assert targets.take_open() is None


def test_a_resource_that_the_session_left_is_addressed_by_name() -> None:
    targets = Targets()
    kept, left = opened(targets, "kept", 5), opened(targets, "left", 6)
    assert named(left) == 6
    targets.leave_all_but({5})
    assert (named(kept), named(left)) == (5, [left.name, left.type_name, 1, {}])
    left.learn(7)
    assert (left.id, named(left)) == (7, [left.name, left.type_name, 1, {}])


def test_a_resource_is_closed_even_if_its_latest_proxy_never_opened_it() -> None:
    """As after `cluster.map(name).set(...)` and then `cluster.map(name).get(...)`."""
    targets = Targets()
    writer = opened(targets)
    reader = targets.make("n", "counter", 1, {})
    assert not targets.drop(writer)
    assert not targets.drop(reader)
    assert targets.take_open() is writer


class Handle:
    pass


@pytest.mark.parametrize("earlier", ["none", "collected", "deleted"])
def test_an_interrupted_registration_agrees_with_the_one_that_interrupts(earlier: str) -> None:
    def share() -> None:
        found.append(targets.share(targets.new("n", "counter", 1, {}), Handle()))

    for point in itertools.count():
        targets, found = Targets(), []
        if earlier != "none":
            share()
            old = found.pop()
            if earlier == "deleted":
                targets._by_name["n", "counter"].deleted = True
            else:
                del old
        at_point(point, share, share)
        for target in targets.take_dropped():
            targets.drop(target)
        assert set(found) == {targets.handle("n", "counter")}, f"at point {point}"
        if len(found) == 1:
            break
    assert point > 5


@pytest.mark.parametrize(
    ("name", "type_name", "config"),
    [("n", "map", {"a": object()}), ("\ud800", "map", {}), ("n", "\ud800", {})],
    ids=["config", "name", "type"],
)
def test_a_target_must_be_encodable(name, type_name, config):
    with pytest.raises(UsageError):
        Target(name, type_name, 1, config)


def test_an_invalid_version_is_reported_with_the_minimum():
    with pytest.raises(UsageError, match=r"\b1\b"):
        Targets().make("n", "counter", 0, {})


@pytest.mark.parametrize(
    ("config", "note", "warns"),
    [
        ({"size": 1}, None, False),
        ({"size": 1}, "already reported", False),
        ({"size": 1}, "exists: size is 2", True),
        ({}, "exists: size is 2", False),
        ({}, "queue 'n' exists: version is 2, not 1", False),
        ({"size": 1}, "queue 'n' exists: version is 2, not 1", False),
        ({"size": 1}, "queue 'n' exists: version is 2, not 1; size is 2, not 1", True),
        ({"version": 7}, "queue 'n' exists: version is 6, not 7", True),
    ],
)
def test_a_new_note_warns_of_an_explicit_setting_only(config, note, warns):
    target = Target("n", "queue", 1, config)
    target.note = "already reported"
    assert target.warns_of(note) is warns


def test_a_collected_handle_is_no_longer_listed_and_leaves_no_cycle():
    targets = Targets()
    kept, dropped = (targets.new(name, "counter", 1, {}) for name in "ab")
    handle = targets.share(kept, Handle())
    targets.share(dropped, Handle())
    assert targets.handles() == [handle]
    assert (targets.take_dropped(), dropped.owner, targets.dropped) == ([dropped], None, [])


def test_a_reopened_resource_is_closed_only_once():
    targets = Targets()
    targets.stays_open(opened(targets))
    assert targets.drop(opened(targets))
    assert targets.take_open() is None


def with_codecs() -> Targets:
    targets = Targets()
    targets.welcomed()
    return targets


def claim_in(head: bytes) -> CodecClaim | None:
    reference = unpack(head + pack_operation("set", ()))[0]
    return None if isinstance(reference, int) else CodecClaim(*reference[3][CODEC_KEY])


@pytest.mark.parametrize(
    ("is_settled", "claim", "is_sent"),
    [
        (False, CodecClaim(DEFAULT_CODEC, follows=True), True),
        (True, CodecClaim(DEFAULT_CODEC, follows=True), False),
        (True, CodecClaim("json", follows=True), True),
        (True, CodecClaim("json"), False),
    ],
)
def test_a_claim_is_sent_unless_it_is_known_to_hold(is_settled, claim, is_sent):
    target = with_codecs().make("n", "map", 1, {})
    target.learn(5)
    target.codec.is_settled = is_settled
    head, by_name = target.command_head({}, claim, fenced=False)
    assert by_name is is_sent
    assert claim_in(head) == (claim._replace(resource_id=5) if is_sent else None)
    assert len(head) <= target.head_bytes_max


def test_the_declared_codec_is_the_default_claim():
    target = with_codecs().make("n", "map", 1, {})
    target.codec.declared = "json"
    assert claim_in(target.head_by_name({}, fenced=False)) == CodecClaim("json")
    assert claim_in(target.head_by_name({}, CodecClaim("bytes"), fenced=False)) == CodecClaim(
        "bytes"
    )


@pytest.mark.parametrize("end", [Target.leave, Target.forget])
def test_a_codec_is_settled_only_while_the_resource_is_open(end):
    target = opened(Targets())
    target.codec.is_settled = True
    end(target)
    assert not target.codec.is_settled


@pytest.mark.parametrize(("is_supported", "hint"), [(True, "json"), (False, "")])
def test_a_new_target_inherits_the_codec_as_a_hint(is_supported, hint):
    targets = Targets()
    if is_supported:
        targets.welcomed()
    targets.make("n", "map", 1, {}).codec.learn("json", 9)
    assert targets.new("n", "map", 1, {}).codec.hint == hint


def test_the_codecs_of_the_latest_dropped_targets_are_remembered(monkeypatch):
    monkeypatch.setattr(resources, "CODEC_HINTS_MAX", 2)
    targets = with_codecs()
    for name, record in ("a", "json"), ("b", "json"), ("a", "bytes"), ("c", "json"), ("d", ""):
        target = targets.make(name, "map", 1, {})
        target.codec.learn(record, 9)
        targets.drop(target)
    hints = [targets.new(name, "map", 1, {}).codec.hint for name in "abcd"]
    assert hints == ["bytes", "", "json", ""]


def test_a_version_is_not_a_float():
    with pytest.raises(UsageError):
        Targets().make("n", "counter", 1.0, {})
