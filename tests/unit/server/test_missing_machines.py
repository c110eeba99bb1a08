"""A server that lacks a machine which its snapshot or its log needs: told before it begins."""

from __future__ import annotations

from typing import Any

import pytest

from folkmoot.core.protocol.fault_record import Fault
from folkmoot.core.state.machine import Registry
from folkmoot.core.state.machine_faults import MachineMissing
from folkmoot.primitives import BUILTIN_MACHINES
from folkmoot.server.storage.metadata.known_faults import write_known_faults
from tests.support.core.members import REGISTRY, Members
from tests.support.core.scratch import Scratch

BARE = Registry.of([*BUILTIN_MACHINES, Scratch])
USED = [["s", "scratch", 1, {}], "add", [1]]


def named(name: str, type_name: str = "shelf", version: int = 1) -> list[Any]:
    return [name, type_name, version, {}]


def lone_member(*operations: list[Any]) -> Members:
    """A member that has applied these commands, and is stopped."""
    world = Members(1)
    world.start()
    world.open()
    world.do(*operations)
    world[1].kill()
    world.registries[1] = BARE
    return world


def test_the_machines_that_the_log_needs_are_told_together_before_it_is_applied() -> None:
    """A server without its --machine options served, and stopped as soon as a leader was there."""
    world = lone_member(
        USED,
        [named("a"), "put", ["a", 1]],
        [0, "open", named("b")],
        [named("t", "tally"), "put", ["a", 1]],
    )
    text = (
        r"^a machine is missing here for shelf 'a' and 1 more \(unknown type\), "
        r"tally 't' \(unknown type\): give the --machine options that the other members have"
    )
    with pytest.raises(MachineMissing, match=text):
        world[1].start()
    world[1].kill()
    world.registries[1] = REGISTRY
    world[1].start()
    world.settle()


def test_the_machines_that_the_snapshot_needs_are_told_together() -> None:
    world = Members(1)
    world.start()
    world.open()
    world.do([named("a"), "put", ["a", 1]], [named("t", "tally"), "put", ["a", 1]])
    index = world.leader.replica.multiplexer.index
    world.until(lambda: world[1].replica.compacting.request(index))
    world[1].kill()
    world.registries[1] = BARE
    with pytest.raises(MachineMissing, match=r"shelf 'a' .*, tally 't' "):
        world[1].start()


def test_a_name_that_exists_may_be_asked_for_in_a_version_that_is_not_known_here() -> None:
    """By a client that was upgraded first: servers that know it and those that do not agree."""
    world = lone_member(USED, [named("s", "scratch", 3), "add", [1]])
    world[1].start()
    world.settle()


def test_a_resource_that_is_known_to_be_broken_needs_no_machine() -> None:
    world = lone_member(USED, [named("a"), "put", ["a", 1]])
    with pytest.raises(MachineMissing) as error:
        world[1].start()
    (missing,) = error.value.resources
    assert missing.fault == Fault.unserved(missing.fault.index, missing.fault.index)
    world[1].kill()
    write_known_faults(world[1].files, [missing.fault])
    world[1].start()
    world.settle()
    assert [one.name for one in world[1].replica.multiplexer.directory.broken.values()] == ["a"]
