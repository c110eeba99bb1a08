"""An upgrade, server by server: what an entry does changes for all at once, and never back."""

from __future__ import annotations

from typing import Any
from unittest.mock import Mock

import attrs
import pytest

from folkmoot.core.config import LimitsConfig
from folkmoot.core.errors import BadCommand, ConfigError
from folkmoot.core.protocol.batch import FLAG_CONFIGURATION, Group, Kind, encode_batch
from folkmoot.core.protocol.levels import higher, lacking, level_of
from folkmoot.core.protocol.snapshot_data import RecordKind
from folkmoot.core.raft import Append, Configuration
from folkmoot.core.replica.member_frames import encode_consensus
from folkmoot.core.state.machine import Context, Machine, Registry, command
from folkmoot.core.state.multiplexer import Multiplexer
from folkmoot.core.state.restore import encode_core
from folkmoot.core.types import NodeId
from tests.support.core.members import Members


class Steps(Machine):
    """A counter whose second version steps by ten."""

    type_name = "steps"

    def __init__(self, config: Any) -> None:
        self.count = 0

    @command
    def step(self, context: Context) -> int:
        self.count += 10 if context.version >= 2 else 1
        return self.count

    def snapshot(self) -> object:
        return self.count

    def restore(self, state: Any) -> None:
        self.count = state


class NewSteps(Steps):
    type_version = 2


OLD, NEW = Registry.of([Steps]), Registry.of([NewSteps])
STEP = [["s", "steps", 1, {}], "step", []]


def counts(world: Members) -> list[int]:
    """What each member has come to."""
    return [one.replica.multiplexer.directory.named("s").machine.count for one in world.up]  # type: ignore[union-attr]


def upgrade(world: Members, node_id: int) -> None:
    world[node_id].kill()
    world.registries[node_id] = NEW
    world[node_id].start()
    world.elect()


def level(world: Members) -> int:
    """The version of the machine that is in force."""
    return level_of(world.elect().replica.multiplexer.levels, "steps")


def test_bug_j5_a_new_machine_version_applies_only_once_all_members_have_it() -> None:
    world = Members(registry=OLD).with_session()
    world.do(STEP)
    for node_id in (1, 2):
        upgrade(world, node_id)
        world.do(STEP)
        world.settle()
    assert {*counts(world)} == {3}, "member 3 has the old one still"
    world[3].kill()
    world.do(STEP)
    world.run(5)
    assert level(world) == 1, "it may come back as it was"
    upgrade(world, 3)
    world.until(lambda: level(world) == 2)
    world.do(STEP)
    world.settle()
    assert {*counts(world)} == {14}
    for one in world.up:
        one.kill()
    world.start()
    world.settle()
    assert {*counts(world)} == {14}, "each entry does what it did, also when it is applied again"


def test_a_newcomer_that_does_not_know_what_is_in_force_is_not_taken_in() -> None:
    world = Members(1, registry=NEW).with_session()
    world.until(lambda: level(world) == 2)
    world.registries[1] = OLD
    with pytest.raises(
        BadCommand,
        match="version 2 of machine 'steps' is in force, and the highest supported here is 1",
    ):
        world.join()


def test_a_member_that_went_back_before_it_heard_of_a_higher_feature_level_stops() -> None:
    """Reproduces one that ran on for ever and took no entry: a voter was lost, and looked alive."""
    world = Members().with_session()
    leader = world.leader.replica.raft
    later = attrs.evolve(leader.configuration, levels={"": 99})
    group = Group(Kind.CONFIGURATION, 1, later.to_payload())
    last, follower = leader.last_index, next(one for one in world.up if one is not world.leader)
    batch = encode_batch(leader.term, last + 1, leader.log_time, [group], FLAG_CONFIGURATION)
    append = Append(leader.term, last, leader.term, last, 0, [batch])
    world.leader.send(NodeId(follower.node_id), encode_consensus(append))
    with pytest.raises(ConfigError, match=r"feature level 99 is in force.* a later release"):
        world.run(1.0)


def test_levels_only_rise() -> None:
    assert higher({"a": 2}, {"a": 1, "b": 1, "": 1}) == {"a": 2}
    assert higher({"a": 2}, {"a": 3, "b": 2}) == {"a": 3, "b": 2}
    assert (
        lacking({"": 2}, {"": 1})
        == "feature level 2 is in force, and the highest supported here is 1"
    )
    assert lacking({"": 2, "a": 2}, {"": 3, "a": 2}) == ""


def test_a_newcomer_applies_the_log_from_what_the_cluster_began_with() -> None:
    """Reproduces one that took the first entries for the old version's: its state differed."""
    world = Members(1, registry=NEW).with_session()
    world.do(STEP)
    world.join()
    world.settle()
    assert counts(world) == [10, 10]


def test_a_program_stops_at_the_entry_from_which_on_it_does_not_know_what_to_do() -> None:
    world = Members(1, registry=OLD)
    world.start()
    mux = world[1].replica.multiplexer
    later = Configuration(levels={"steps": 2}).to_payload()
    entry = encode_batch(9, mux.index + 1, 10**6, [Group(Kind.CONFIGURATION, 1, later)])
    with pytest.raises(
        ConfigError,
        match="version 2 of machine 'steps' is in force, and the highest supported here is 1",
    ):
        mux.apply(entry)


def test_a_snapshot_with_an_unknown_machine_version_is_refused() -> None:
    """Reproduces a server that installed one, and went on doing what the old version did."""
    old = Multiplexer(OLD, LimitsConfig())
    core = encode_core(9, 0, old.sessions, 0, {"steps": 2}, 0)
    source = Mock(index=9, records=lambda: iter([(RecordKind.CORE, 0, core)]), items=tuple)
    with pytest.raises(ConfigError, match="version 2 of machine 'steps' is in force"):
        list(old.successor(source))


def test_no_machine_is_given_the_state_of_a_later_version() -> None:
    """Reproduces a server, and `snapshot restore`, that blamed the machine's `restore()`."""
    core = encode_core(9, 0, Multiplexer(OLD, LimitsConfig()).sessions, 0, {"steps": 2}, 0)
    records = [(RecordKind.CORE, 0, core), (RecordKind.RESOURCE, 1, b"of a new form")]
    source = Mock(index=9, records=lambda: iter(records), items=tuple)
    with pytest.raises(ConfigError, match=r"here is 1\. It was written by a later release"):
        list(Multiplexer.restoring(OLD, LimitsConfig(), source))
