"""A cluster keeps the limits that it began with, as they decide what the entries of its log do."""

from __future__ import annotations

import re
from typing import Any

import attrs
import pytest

from folkmoot.core.config import LimitsConfig, NodeConfig, replicated_limits
from folkmoot.core.errors import RemoteProtocolError, StorageCorrupt
from folkmoot.core.protocol.identity import NO_CLUSTER
from folkmoot.core.snapshot.bootstrap import Bootstrap, check_peer_limits
from folkmoot.core.types import NodeId
from folkmoot.server.replay import Replay
from folkmoot.server.storage.disk.scratch_copy import OverlayFiles
from folkmoot.server.storage.log_store import LogStore
from tests.support.core.members import REGISTRY, STORAGE, Members, finish
from tests.support.storage.faulty_files import FaultyFiles
from website.tables import settings_page

SMALL = LimitsConfig(value_bytes_max=100)


def with_a_large_value() -> Members:
    world = Members(1).with_session()
    world.do([["m", "map", 1, {}], "set", ["k", b"x" * 400]])
    return world


def maps(world: Members) -> list[Any]:
    directory = world.leader.replica.multiplexer.directory
    return [one.machine.snapshot() for one in directory.resources.values()]


def test_a_value_survives_a_restart_with_a_smaller_limit() -> None:
    """The log is applied again at a start: it was refused then, and gone though acknowledged."""
    world = with_a_large_value()
    before = maps(world)
    world[1].kill()
    world.limits = SMALL
    world.start()
    world.elect()
    world.settle()
    assert maps(world) == before
    assert world.leader.replica.config.limits == LimitsConfig(), "clients are told the cluster's"


def test_an_offline_replay_goes_by_the_clusters_limits() -> None:
    """`folkmoot snapshot save --data` left out what the configuration that it was given forbids."""
    world = with_a_large_value()
    member = world.leader
    member.desk.store.close()
    store = LogStore.open(OverlayFiles(member.files, FaultyFiles()), STORAGE, None)
    replay = Replay(store, NodeConfig(storage=STORAGE, limits=SMALL), REGISTRY)
    finish(replay.restore())
    finish(replay.apply())
    assert replay.state.digest() == member.replica.multiplexer.digest()


def test_a_member_that_has_no_log_yet_takes_the_limits_that_it_is_given_next() -> None:
    """So a mistake at the first start is mended by another start."""
    world = Members(3, limits=SMALL)
    world.cluster_id = NO_CLUSTER
    world.start(1)
    world[1].kill()
    world.limits = LimitsConfig()
    world.start()
    world.elect()
    assert [one.replica.config.limits for one in world.up] == [LimitsConfig()] * 3


def test_members_with_other_limits_are_refused_naming_both_values() -> None:
    theirs = replicated_limits(LimitsConfig(value_bytes_max=100, sessions_max=7))
    with pytest.raises(RemoteProtocolError) as caught:
        check_peer_limits(NodeId(2), LimitsConfig(value_bytes_max=200), theirs)
    assert str(caught.value).startswith(
        "member 2 has limits.sessions_max 7, limits.value_bytes_max 100, this server 100000, 200: "
    )
    check_peer_limits(NodeId(2), LimitsConfig(connections_max=5), replicated_limits(LimitsConfig()))
    check_peer_limits(NodeId(2), LimitsConfig(), {"limit_of_a_later_release": 1})


def test_a_directory_of_an_earlier_release_has_neither_limits_nor_a_name() -> None:
    begun = Bootstrap.of(NodeConfig(cluster="c", limits=SMALL), {})
    assert Bootstrap.decode(begun.encode()) == begun
    assert begun.limits["value_bytes_max"] == 100
    old = begun.configuration.to_payload()
    assert Bootstrap.decode(old) == Bootstrap(begun.configuration, {}, None)


def test_a_limit_that_0_1_0_kept_as_a_float_is_read() -> None:
    begun = Bootstrap.of(NodeConfig(), {})
    kept: Any = {"sessions_max": 1e4}
    found = Bootstrap.decode(attrs.evolve(begun, limits=kept).encode())
    assert repr(found.limits) == "{'sessions_max': 10000}"
    kept["sessions_max"] = 1.5
    with pytest.raises(StorageCorrupt):
        Bootstrap.decode(attrs.evolve(begun, limits=kept).encode())


def test_the_manual_marks_exactly_the_replicated_limits() -> None:
    documented = re.findall(r"\| `limits\.(\w+)` \| [^|]+ \| Replicated\.", settings_page())
    assert set(documented) == set(replicated_limits(LimitsConfig()))
