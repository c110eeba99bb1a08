"""A new version of a custom machine must match the older one until it is in force."""

import pytest

from folkmoot.core.errors import ConfigError
from folkmoot.core.replica.maintenance.state_comparison import ROUND_MS
from folkmoot.core.replica.member_frames import DIGESTS_MAX
from folkmoot.core.state.machine import Context, Machine, Registry, Retention, command
from tests.support.core.members import Members
from tests.support.core.sample_machines import Account, Swapped
from tests.support.core.scratch import named


class Gated(Account):
    """Changes both, once a command has seen the new version."""

    type_version = 2
    is_new = False

    @command
    def pay(self, context: Context, amount: int, note: str = "") -> None:
        self.is_new = context.version >= 2
        self.paid += amount

    @property
    def stored_bytes(self):
        return 16 if self.is_new else 0

    def snapshot(self):
        return {"paid": self.paid} if self.is_new else super().snapshot()

    def restore(self, data):
        self.is_new = isinstance(data, dict)
        super().restore([data["paid"], 0] if self.is_new else data)


class Counted(Account):
    type_version = 2
    stored_bytes = property(lambda self: self.paid)


class Ledger(Machine):
    type_name = "account"
    retention = Retention.ENTRIES
    count = 0

    @command
    def pay(self, context: Context, amount: int) -> None:
        context.retain()
        self.count += 1

    def snapshot(self):
        return self.count

    def restore_item(self, context, name, args, ordinals):
        self.count += 1


class CountedLedger(Ledger):
    type_version = 2
    stored_bytes = property(lambda self: self.count)


class RemainderLedger(Ledger):
    type_version = 2

    def remainder(self):
        return "new"

    def restore_remainder(self, data):
        pass


def cluster(kind=Account, count=3):
    world = Members(count, registry=Registry.of([kind]))
    world.start()
    world.open()
    return world


def pay(world, amount=5, name="a", *more):
    world.do([named(name, "account"), "pay", [amount, *more]])


def followers(world):
    return [i for i in world.members if i != world.leader_id]


def restart(world, node_id, kind):
    world[node_id].kill()
    world.registries[node_id] = Registry.of([kind])
    world.start(node_id)


def machine(world, node_id):
    return world[node_id].replica.multiplexer.directory.named("a").machine


def next_round(world):
    world.run(ROUND_MS / 1000)
    world.open()
    world.run(0.3)


@pytest.mark.parametrize(
    ("old", "new"),
    [(Account, Swapped), (Account, Counted), (Ledger, CountedLedger), (Ledger, RemainderLedger)],
)
def test_premature_change_stops_the_upgraded_server(old, new):
    world = cluster(old)
    pay(world)
    upgraded, _ = followers(world)
    restart(world, upgraded, new)
    with pytest.raises(ConfigError, match=r"version 2 of machine 'account' is incompat.* of 'a'"):
        world.run(0.5)
    restart(world, upgraded, old)
    pay(world)
    world.run(0.5)
    assert len({one.replica.multiplexer.digest() for one in world.up}) == 1


def test_nothing_is_compacted_before_the_check():
    world = cluster()
    upgraded, _ = followers(world)
    world[upgraded].kill()
    for one in world.up:
        one.desk.holds_compactions = True  # so that it catches up from the log
    for _ in range(30):
        pay(world, 1, "a", 1000 * "x")
    world.registries[upgraded] = Registry.of([Swapped])
    world.start(upgraded)
    with pytest.raises(ConfigError, match="incompatible"):
        world.run(2)
    assert not world[upgraded].replica.multiplexer.freezing
    assert not world[upgraded].desk.jobs
    assert world[upgraded].desk.store.compaction.index == 0
    restart(world, upgraded, Gated)
    world.run(2)
    for _ in range(10):
        pay(world, 1, "a", 1000 * "x")
    world.until(lambda: world[upgraded].desk.store.compaction.index)
    world.run(0.5)
    assert machine(world, upgraded).paid == 40


def test_each_type_is_checked_among_many_resources():
    other = type("Other", (Account,), {"type_name": "other"})
    world = Members(3, registry=Registry.of([Account, other]))
    world.start()
    world.open()
    world.do(*[[named(f"c{n}", "account"), "pay", [1]] for n in range(3 * DIGESTS_MAX)])
    world.do([named("last", "other"), "pay", [1]])
    upgraded, _ = followers(world)
    world[upgraded].kill()
    world.registries[upgraded] = Registry.of(
        [Gated, type("Other", (Counted,), {"type_name": "other"})]
    )
    world.start(upgraded)
    with pytest.raises(ConfigError, match="of 'last' differs"):
        world.run(0.5)


def test_change_that_shows_only_in_later_data_stops_the_server_in_the_next_round():
    world = cluster()
    pay(world, 0)
    upgraded, _ = followers(world)
    restart(world, upgraded, Counted)
    next_round(world)
    pay(world)
    with pytest.raises(ConfigError, match="incompatible"):
        next_round(world)


def test_upgraded_leader_is_checked_by_followers_that_are_behind_it():
    world = cluster()
    upgraded, _ = followers(world)
    restart(world, upgraded, Counted)
    world.run(0.5)
    world.leader.replica.raft.transfer_leadership(upgraded, world.now)
    world.until(lambda: world.leader_id == upgraded)
    pay(world)
    with pytest.raises(ConfigError, match="incompatible"):
        next_round(world)


def test_running_majority_is_not_stopped():
    world = cluster()
    for node_id in followers(world):
        restart(world, node_id, Counted)
        world.run(0.5)
    pay(world)
    next_round(world)
    assert [machine(world, i).paid for i in world.members] == [5, 5, 5]


def test_correct_version_is_upgraded_one_server_at_a_time():
    world = cluster()
    for node_id in world.members:
        pay(world)
        restart(world, node_id, Gated)
        world.run(2)
        next_round(world)
    pay(world)
    world.run(0.5)
    assert [machine(world, i).snapshot() for i in world.members] == 3 * [{"paid": 20}]


def test_servers_that_are_upgraded_together_may_change_the_format_at_once():
    world = cluster()
    pay(world)
    for one in world.up:
        one.kill()
    world.registries = dict.fromkeys(world.members, Registry.of([Swapped]))
    world.start()
    next_round(world)
    assert [machine(world, i).paid for i in world.members] == [5, 5, 5]


def test_older_member_that_is_known_to_differ_stops_nobody():
    world = cluster()
    pay(world)
    world.run(0.5)
    upgraded, faulty = followers(world)
    machine(world, faulty).paid = 99
    next_round(world)
    restart(world, upgraded, Gated)
    next_round(world)
    assert machine(world, upgraded).paid == 5
