"""Members, and releases, whose machines differ: their states never do in silence."""

from __future__ import annotations

from typing import Annotated, Any

import attrs
import pytest

from folkmoot.core.config import NodeConfig
from folkmoot.core.errors import BadCommand
from folkmoot.core.protocol.levels import PROGRAM_LEVEL, calls_of
from folkmoot.core.raft import Configuration
from folkmoot.core.raft.membership import MemberInfo
from folkmoot.core.replica.membership.founding import Founding, Introduction, new_identity
from folkmoot.core.replica.membership.machine_versions import MemberTypes
from folkmoot.core.replica.serving.admission import admitted, doubts
from folkmoot.core.snapshot.bootstrap import Bootstrap
from folkmoot.core.state.contract.signature import Count
from folkmoot.core.state.machine import Context, Machine, Registry, command
from folkmoot.core.state.machine_faults import MachineFault
from folkmoot.core.state.resources.directory import shapes_of
from folkmoot.core.types import NodeId
from tests.support.core.members import Members
from tests.support.core.scratch import Log, named, older_member
from tests.support.replica.membership import of_three
from tests.support.state.fault_votes import restart

SUM = named("s", "sum")


class Sum(Machine):
    """As it was released first."""

    type_name = "sum"

    def __init__(self, config: Any) -> None:
        super().__init__(config)
        self.total = 0

    @command
    def add(self, context: Context, numbers: Annotated[list[int], Count(5)]) -> int:
        self.total += sum(numbers)
        return self.total

    def snapshot(self) -> Any:
        return self.total

    def restore(self, data: Any) -> None:
        self.total = data


class Doubled(Sum):
    """The next release: it can do more, and takes fewer numbers at once."""

    @command
    def add(self, context: Context, numbers: Annotated[list[int], Count(2)], times: int = 1) -> int:
        return super().add(context, numbers * times)

    @command
    def double(self, context: Context) -> int:
        self.total *= 2
        return self.total


OLD, NEW = Registry.of([Sum]), Registry.of([Doubled])


@pytest.mark.parametrize(
    ("operation", "why"),
    [
        ([SUM, "double", []], r"sum 's' \(resource \d+\) has no command 'double'"),
        ([SUM, "add", [[1], 3]], r"add takes 1 arguments \(numbers\), got 2"),
        ([SUM, "add", [["1"]]], r"add: numbers has an element that is str, not int"),
        ([0, "rename", [1]], r"the directory has no command 'rename'"),
    ],
)
def test_a_member_whose_machine_cannot_be_called_so_stops_alone(
    operation: list[Any], why: str
) -> None:
    """Reproduces members that differed for good: the one with the older machine refused, and went
    on.
    """
    log = Log(registry=OLD)
    client = log.client()
    client.is_taken_elsewhere = True
    client.do(SUM, "add", [5])
    with pytest.raises(MachineFault, match=rf"^entry 3: {why}.* install that version here"):
        client.send(operation)


def test_a_member_that_goes_back_behind_what_is_in_force_stops_until_it_is_upgraded() -> None:
    world = Members(3, registry=NEW)
    world.start()
    world.open()
    world.do([SUM, "add", [[5]]])
    world.settle()
    away = next(one for one in world.up if one is not world.leader).node_id
    world[away].kill()
    world.do([SUM, "double", []])
    world.registries[away] = OLD
    for _ in range(2):
        world.start(away)
        with pytest.raises(MachineFault, match="no command 'double'"):
            world.run(20.0)
        world[away].kill()
        world.do([SUM, "double", []])
    world.registries[away] = NEW
    world.start(away)
    world.settle()


class Other(Sum):
    type_name = "other"


class Capped(Sum):
    configuration = {"cap": int}  # noqa: RUF012 - as users write it


class Second(Sum):
    type_version = 2


def _founded_with_the_old(count: int) -> Members:
    world = Members(count, registry=OLD)
    world.calls = calls_of(shapes_of(OLD.machines))
    world.start()
    world.elect()
    return world


def _is_taken(world: Members, node_id: int, operation: list[Any]) -> bool:
    replica = world[node_id].replica
    return not doubts([operation], replica.multiplexer, replica.member_types)


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("new", "operation"),
    [
        (NEW, [SUM, "double", []]),
        (NEW, [SUM, "add", [[1], 2]]),
        (Registry.of([Sum, Other]), [named("o", "other"), "add", [[1]]]),
        (Registry.of([Second]), [["s", "sum", 2, {}], "add", [[1]]]),
        (Registry.of([Capped]), [["s", "sum", 1, {"cap": 5}], "add", [[1]]]),
        (Registry.of([Capped]), [0, "open", ["s", "sum", 1, {"cap": 5}]]),
    ],
    ids=["command", "parameter", "type", "version", "setting", "setting in open"],
)
def test_a_new_call_is_accepted_once_the_log_records_that_all_members_know_it(
    new: Registry, operation: list[Any]
) -> None:
    """Reproduces the second upgraded server of five, which had heard only the first: a command of
    its client stopped the three others.
    """
    world = _founded_with_the_old(5)
    restart(world, 1, new)
    for node_id in (3, 4, 5):
        world[node_id].kill()
    restart(world, 2, new)
    world.run(1.0)
    assert not _is_taken(world, 2, operation)
    assert _is_taken(world, 2, [SUM, "add", [[1]]]), "what was there before goes on"
    for node_id in (3, 4, 5):
        restart(world, node_id, new)
    world.run(5.0)
    for node_id in (1, 3, 4, 5):
        world[node_id].kill()
    restart(world, 2, new)
    assert _is_taken(world, 2, operation), "it has heard nobody, and its log says so"


@pytest.mark.heavy
def test_a_command_stays_in_force_until_no_member_has_it() -> None:
    """Else one member that is started with too little holds all up; or, were it to stay for good,
    a second attempt at an upgrade that was taken back would be unguarded.
    """
    world = _founded_with_the_old(3)
    old, new = world.calls, calls_of(shapes_of(NEW.machines))
    more = Registry.of([Doubled, Other])
    for registry, before, after in (
        (NEW, old, new),
        (OLD, new, old),
        (more, old, calls_of(shapes_of(more.machines))),
        (NEW, calls_of(shapes_of(more.machines)), new),
    ):
        for node_id in (1, 2, 3):
            assert world.leader.replica.raft.configuration.calls == before
            restart(world, node_id, registry)
            world.run(3.0)
        assert world.leader.replica.raft.configuration.calls == after


@pytest.mark.parametrize(
    ("own", "why"),
    [(OLD, "'add' of machine 'sum' is in force"), (Registry.of([]), "machine 'sum' is in force")],
)
def test_a_newcomer_that_lacks_a_command_in_force_is_not_taken_in(own: Registry, why: str) -> None:
    """Reproduces a member that stopped at the first use of that command."""
    world = Members(1, registry=NEW)
    world.calls = calls_of(shapes_of(NEW.machines))
    world.start()
    world.join()
    world.registries[1] = own
    with pytest.raises(BadCommand, match=f"^{why}"):
        world.join()


def test_a_machine_that_was_never_used_is_dropped_whatever_its_version() -> None:
    """Reproduces servers that did not start, as its version stayed in force for good."""
    world = _founded_with_the_old(3)
    for registry in Registry.of([Second]), Registry.of([]):
        for node_id in (1, 2, 3):
            restart(world, node_id, registry)
            world.run(3.0)
    assert world.leader.replica.raft.configuration.levels == {"": PROGRAM_LEVEL, "sum": 2}
    newcomer = world.join()
    world.until(lambda: newcomer.node_id in world.leader.replica.raft.configuration.voters)


def test_a_cluster_that_was_made_without_a_list_of_calls_gets_one() -> None:
    """As one of 0.1.0: else it would stay unguarded in all later upgrades."""
    world = Members(3, registry=OLD)
    world.start()
    for one in world.up:
        one.replica.member_types.begins_list = True
    world.run(3.0)
    assert world.leader.replica.raft.configuration.calls == calls_of(shapes_of(OLD.machines))


def test_first_members_with_different_machines_begin_with_what_they_share() -> None:
    config = NodeConfig(members=Members(2).configs)
    both = Registry.of([Sum, Other])
    identities = [
        new_identity(
            attrs.evolve(config, node_id=NodeId(node_id)),
            b"directory%7d" % node_id,
            {},
            calls_of(shapes_of(registry.machines)),
        )
        for node_id, registry in enumerate([both, Registry.of([Doubled, Other])], 1)
    ]
    for _ in range(2):  # the second hears what the first has stored, not what it began with
        founding = Founding(identities.pop(0))
        founding.on_received(Introduction.of(identities[0]))
        agreed = founding.next()
        assert agreed is not None
        identities.append(agreed)
        assert Bootstrap.decode(agreed.bootstrap).configuration.calls.keys() == {
            "directory",
            "other",
        }


def test_a_bound_that_became_smaller_takes_nothing_back() -> None:
    """Reproduces 8,000 acknowledged keys that were gone at the next start, as a release had lowered
    how many a command may have.
    """
    log = Log(registry=OLD)
    client = log.client()
    assert client.do(SUM, "add", [1, 2, 3, 4])[1] == 10
    assert log.replay(NEW).digest() == log.mux.digest()
    new = Log(registry=NEW).client()
    assert new.do(SUM, "add", [1, 2, 3])[0] == "bad_command", "what is new keeps to it"


def test_a_call_that_a_member_does_not_know_is_refused_before_it_is_logged() -> None:
    """Else one client of an upgraded member stops those that are still to be upgraded."""
    log = Log(registry=NEW)
    client = log.client()
    resource_id = client.do(SUM, "add", [5])[0]
    members = of_three(log, in_force=OLD)
    operations: list[Any] = [
        [resource_id, "double", []],
        [SUM, "double", []],
        [resource_id, "add", [[1], 2]],
        [resource_id, "add", [[1]]],
        [SUM, "add", [[1]]],
    ]
    members.on_received(NodeId(2), **told(NEW))
    members.on_received(NodeId(3), {"sum": 1})
    assert doubts(operations, log.mux, members) == {}, "3 is of a release that does not tell"
    members.on_received(NodeId(3), **told(OLD))
    found = doubts(operations, log.mux, members)
    assert sorted(found) == [0, 1, 2], "what both can do goes on"
    assert str(found[0]).startswith("member 3 does not know this call of 'double' of resource type")
    assert sorted(doubts([operations[0]] * 9, log.mux, members)) == [*range(9)]
    members.left(NodeId(3))
    found = doubts(operations, log.mux, members)
    assert sorted(found) == [0, 1, 2], "it may come back as it was"
    assert str(found[0]).startswith(
        "member 3 is unreachable, and may not know this call of 'double'"
    )
    members.on_received(NodeId(3), **told(NEW))
    assert not members.differing


@pytest.mark.parametrize("by_name", [True, False])
def test_a_resource_is_opened_in_a_version_that_all_members_know(by_name: bool) -> None:
    """It may be deleted before the command is applied, which then made it anew in a version that
    stopped all members that were still to be upgraded.
    """
    log = Log(registry=Registry.of([Second]))
    client = log.client()
    client.do(SUM, "add", [5])
    reference = ["s", "sum", 2, {}]
    fence = [7, 1]
    operation: list[Any] = [reference, "add", [[1]]] if by_name else [0, "open", reference]
    operation.append(fence)
    members = of_three(log)
    members.on_received(NodeId(2), **told(Registry.of([Second])))
    for versions, expected in (({"sum": 2}, 2), ({"sum": 1}, 1)):
        members.on_received(NodeId(3), versions)
        group = client.group(operation)
        group.decoded = [operation]
        (found,) = admitted(group, log.mux, members, older_member).decoded
        assert (found[0] if by_name else found[2]) == ["s", "sum", expected, {}]
        assert found[3] == fence


def test_a_broken_resource_is_asked_nothing_that_a_sound_one_could_not_answer() -> None:
    """Where it is sound, or was mended, nonsense that nobody had judged stopped the servers."""

    class Failing(Sum):
        @command
        def fail(self, context: Context) -> None:
            raise KeyError

    log = Log(registry=Registry.of([Failing]))
    client = log.client()
    resource_id = client.do(SUM, "add", [5])[0]
    assert client.do(resource_id, "fail")[0] == "resource_broken"
    operations: list[Any] = [[resource_id, "nonsense", []], [resource_id, "add", [[5]]]]
    assert list(doubts(operations, log.mux, MemberTypes())) == [0]


def told(registry: Registry) -> dict[str, Any]:
    """What a member with these machines says of them."""
    machines = Log(registry=registry).mux.directory.machines()
    return {"versions": machines["types"], "shapes": machines["calls"]}


def test_a_setting_of_another_type_is_another_setting() -> None:
    class Named(Sum):
        configuration = {"cap": str}  # noqa: RUF012 - as users write it

    assert calls_of(shapes_of({"sum": Named})) != calls_of(shapes_of({"sum": Capped}))


def test_a_new_setting_is_refused_also_for_a_resource_that_exists() -> None:
    """It may be deleted before the command is applied, which then makes it anew."""
    world = _founded_with_the_old(3)
    world.open()
    world.do([SUM, "add", [[1]]])
    restart(world, 1, Registry.of([Capped]))
    world.run(3.0)
    assert world[1].replica.multiplexer.directory.named("s") is not None
    assert not _is_taken(world, 1, [["s", "sum", 1, {"cap": 5}], "add", [[1]]])


def test_a_newcomer_needs_what_all_members_have_before_that_is_in_force() -> None:
    """Clients may use it from the moment at which the last member has said that it has it."""
    old, new = shapes_of(OLD.machines), shapes_of(NEW.machines)
    types, present = (
        MemberTypes(new),
        Configuration(members=dict.fromkeys(map(NodeId, (1, 2)), MemberInfo("p:1", "c:1"))),
    )
    types.follow(NodeId(1), present, present)
    assert not types.lacking(calls_of(old), calls_of(old))
    types.on_received(NodeId(2), NEW.levels, new)
    assert types.lacking(calls_of(old), calls_of(old))
