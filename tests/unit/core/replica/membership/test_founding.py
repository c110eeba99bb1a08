"""The beginning of a cluster: nobody votes before all first members belong to it and no other."""

from __future__ import annotations

import random
from typing import Any

import attrs
import pytest

from folkmoot.core.config import LimitsConfig, Member, NodeConfig
from folkmoot.core.protocol.identity import NO_CLUSTER, Identity
from folkmoot.core.replica.membership.founding import (
    Founding,
    Introduction,
    founded_alone,
    new_identity,
)
from folkmoot.core.snapshot.bootstrap import Bootstrap
from folkmoot.core.types import NodeId
from tests.support.sampling import scaled


def listed(count: int) -> tuple[Member, ...]:
    return tuple(
        Member(node_id=NodeId(n), peer_address=f"p{n}:1", client_address=f"c{n}:1")
        for n in range(1, count + 1)
    )


class Directories:
    """First members that start, end, forget, and hear one another late."""

    def __init__(self, count: int, seed: int) -> None:
        self.rng = random.Random(seed)
        self.members = listed(count)
        self.stored = {one.node_id: self.new(one.node_id) for one in self.members}
        self.running: dict[NodeId, Founding] = {}
        self.wire: list[tuple[NodeId, Introduction]] = []
        self.voted: dict[bytes, set[bytes]] = {}
        """Cluster -> directories that were founded in it."""

    def new(self, node_id: NodeId) -> Identity:
        config = NodeConfig(node_id=node_id, members=self.members)
        return new_identity(config, self.rng.randbytes(16), {})

    def say(self, node_id: NodeId) -> None:
        """Tell all others what is stored."""
        said = Introduction.of(self.stored[node_id])
        self.wire += [(other, said) for other in self.stored if other != node_id]

    def start(self, node_id: NodeId) -> None:
        if not self.stored[node_id].is_founded:
            self.running[node_id] = Founding(self.stored[node_id])
        self.say(node_id)

    def go_on(self, node_id: NodeId) -> None:
        founding = self.running.get(node_id)
        wanted = None if founding is None else founding.next()
        if founding is None or wanted is None:
            return
        before = self.stored[node_id]
        assert before.cluster_id in (NO_CLUSTER, wanted.cluster_id), "an id is stored once"
        self.stored[node_id] = founding.identity = wanted
        if wanted.is_founded:
            self.voted.setdefault(wanted.cluster_id, set()).add(wanted.directory_id)
            del self.running[node_id]
        self.say(node_id)

    def step(self, *, wipes: bool) -> None:
        node_id = self.rng.choice(list(self.stored))
        chance = self.rng.random()
        if chance < 0.05:
            self.start(node_id)
        elif chance < 0.08:
            self.running.pop(node_id, None)
        elif chance < 0.1 and wipes:
            self.running.pop(node_id, None)
            self.stored[node_id] = self.new(node_id)
        elif chance < 0.4:
            self.go_on(node_id)
        elif self.wire:
            target, said = self.wire.pop(self.rng.randrange(len(self.wire)))
            if self.rng.random() < 0.8 and target in self.running:
                self.running[target].on_received(said)

    def settle(self) -> None:
        """All are up, and nothing is lost any more."""
        for node_id in self.stored:
            self.start(node_id)
        for _ in range(20):
            wire, self.wire = self.wire, []
            for target, said in wire:
                if target in self.running:
                    self.running[target].on_received(said)
            for node_id in self.stored:
                self.go_on(node_id)


@pytest.mark.heavy
@pytest.mark.parametrize("count", [2, 3, 5])
def test_all_found_one_cluster_in_the_end(count: int) -> None:
    for seed in range(scaled(15, 60)):
        world = Directories(count, seed)
        for _ in range(300):
            world.step(wipes=False)
        world.settle()
        assert all(one.is_founded for one in world.stored.values())
        ((cluster_id, directories),) = world.voted.items()
        assert {one.cluster_id for one in world.stored.values()} == {cluster_id}
        assert directories == {one.directory_id for one in world.stored.values()}
        members = Bootstrap.decode(world.stored[NodeId(1)].bootstrap).configuration.members
        assert {one.directory_id for one in members.values()} == directories


@pytest.mark.slow
@pytest.mark.parametrize("count", [2, 3, 5])
def test_a_wiped_directory_never_votes_in_a_cluster_that_has_begun(count: int) -> None:
    """Whatever is lost and when: who votes in a cluster is one of the directories that it is of."""
    begun = 0
    seeds = scaled(60, 300)
    for seed in range(seeds):
        world = Directories(count, seed)
        for _ in range(400):
            world.step(wipes=True)
        world.settle()
        begun += bool(world.voted)
        for directories in world.voted.values():
            assert len(directories) <= count, "a directory took the place of another"
        voting = [one for found in world.voted.values() for one in found]
        assert len(voting) == len(set(voting)), "a directory votes in two clusters"
    assert begun > seeds / 3


def introductions(*configs: NodeConfig) -> tuple[Founding, Introduction]:
    ours, theirs = (
        new_identity(config, b"directory %6d" % number, {}) for number, config in enumerate(configs)
    )
    return Founding(ours), Introduction.of(theirs)


@pytest.mark.parametrize(
    ("other", "told"),
    [
        ({"cluster": "b"}, "it was started with cluster 'b', this server with 'a'"),
        (
            {"members": (*listed(1), attrs.evolve(listed(2)[1], peer_address="x:1"))},
            "it was started with members '1=p1:1,c1:1 2=x:1,c2:1', this server with "
            "'1=p1:1,c1:1 2=p2:1,c2:1'",
        ),
        (
            {"limits": LimitsConfig(value_bytes_max=100)},
            "it was started with limits.value_bytes_max 100, this server with 524288",
        ),
    ],
)
def test_founding_waits_and_names_the_setting_that_differs(
    other: dict[str, Any], told: str
) -> None:
    config = NodeConfig(cluster="a", members=listed(2))
    theirs = attrs.evolve(config, node_id=NodeId(2), **other)
    founding, said = introductions(config, theirs)
    assert founding.waiting() == {2: "it has not been reached"}
    founding.on_received(said)
    assert founding.waiting() == {2: told}
    assert founding.next() is None


def test_a_strangers_word_does_not_count() -> None:
    config = NodeConfig(members=listed(2))
    founding, said = introductions(config, attrs.evolve(config, node_id=NodeId(2)))
    founding.on_received(attrs.evolve(said, node_id=NodeId(7)))
    assert founding.waiting() == {2: "it has not been reached"}


def test_a_sole_server_founds_a_cluster_with_a_unique_id_at_once() -> None:
    first, second = (
        founded_alone(new_identity(NodeConfig(), one * 16, {})) for one in (b"a", b"b")
    )
    assert first.is_founded
    assert first.has_cluster
    assert first.cluster_id != second.cluster_id


@pytest.mark.parametrize(("ours", "who"), [(True, "it"), (False, "this server")])
def test_founding_waits_until_all_or_no_members_have_a_keyring(ours: bool, who: str) -> None:
    config = NodeConfig(members=listed(2))
    plain, said = introductions(config, attrs.evolve(config, node_id=NodeId(2)))
    founding = Founding(plain.identity, has_keyring=ours)
    founding.on_received(attrs.evolve(said, has_keyring=not ours))
    assert founding.next() is None
    assert founding.waiting()[2].startswith(f"{who} would store the data in plaintext")
    for has_keyring in ours, None:
        founding.on_received(attrs.evolve(said, has_keyring=has_keyring))
        assert founding.next() is not None
