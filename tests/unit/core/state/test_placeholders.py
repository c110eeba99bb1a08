"""A watch that starts first does not cost the owner its settings."""

import pytest

from folkmoot.core.protocol.batch import Group, Kind
from folkmoot.core.protocol.codec import pack
from folkmoot.core.protocol.levels import PROGRAM
from folkmoot.primitives import BUILTIN_MACHINES
from tests.support.core.scratch import named
from tests.support.state.access import ANN, DENIED, World
from tests.support.state.transactions import together

WATCHES = {
    "subscribe": ["prefix", ""],
    "unsubscribe": ["prefix", ""],
    "wait_for": [1, 100, None],
    "withdraw": [1],
    "check": ["key", 0],
    "folkmoot_wait_for_job": [1, 5],
    "folkmoot_join": [1],
    "folkmoot_stop_waiting": [1],
}
SETTINGS = {
    "low": 5,
    "high": 2,
    "lock_delay_ms": 30_000,
    "permits": 3,
    "parties": 2,
    "history": 10,
    "history_bytes": 1000,
    "count": 1,
    "bytes": 1000,
    "age_ms": 1000,
    "remove_idle": 1,
    "size": 5,
    "attempts": 2,
    "dead_letters": 1,
}
WRITES = {
    **dict.fromkeys(("counter", "id_generator"), ("add", 1)),
    **dict.fromkeys(("lock", "semaphore"), ("acquire", 1, None)),
    **dict.fromkeys(("map", "sorted_map"), ("set", "key", b"value")),
    "barrier": ("wait", 1),
    "double_barrier": ("enter", 1),
    "topic": ("publish", b"message"),
    "queue": ("put", b"job", 0, 0, ""),
}
CASES = [
    (kind.type_name, watch, setting)
    for kind in BUILTIN_MACHINES
    for watch in kind.commands
    if kind.folkmoot_actions[watch] == "read"
    for setting in kind.folkmoot_settings
]
DASHBOARD = "client/dashboard"
REJECTED = [named("x/full", "counter", high=0), "add", [1]]
SEATS = named("x", "counter", low=5, high=6)


class Teams(World):
    def __init__(self, level=8):
        super().__init__(x="admin")
        self.batch(Group(Kind.CONFIGURATION, 1, pack({"levels": {PROGRAM: level}})))
        self.rule("x", "read", who=DASHBOARD)
        self.rule("x", "create", who=DASHBOARD)
        self.owner, self.dashboard = self.as_(), self.as_(DASHBOARD)

    @property
    def resource(self):
        return self.mux.directory.named("x")

    def watch(self, type_name="counter", command="subscribe", name="x"):
        return self.dashboard.do(named(name, type_name), command, *WATCHES[command])[0]


def outcome(type_name, watch, setting, route, *, watched):
    """Return what the owner's first write leaves. Both values of `watched` use the same indexes."""
    level = 10 if type_name == "queue" else 8  # the first at which the type has such commands
    world, (command, *args) = Teams(level), WRITES[type_name]
    write = [named("x", type_name, **{setting: SETTINGS[setting]}), command, args]
    first_id = world.watch(type_name, watch, watched)
    if route == "snapshot":
        world.restart()
    elif route == "rejected transaction":
        before = world.mux.directory.snapshot()
        assert together(world.owner, write, REJECTED)[0] == 1
        assert world.mux.directory.snapshot() == before
    elif route == "own watch":
        own = "folkmoot_join" if type_name == "queue" else "subscribe"
        write[0] = world.owner.do(write[0], own, *WATCHES[own])[0]
    elif route == "open":
        write[0] = world.owner.do(0, "open", *write[0])[0]
    if route == "transaction":
        answer = together(world.owner, write)[1]
    else:
        answer = world.owner.do(write[0], command, *args)
    world.agree()
    resource = world.resource
    if watched == "x":
        assert resource.id == first_id
        assert resource.machine.watches_of(world.dashboard.id) == (watch == "subscribe")
    world.dashboard.close()
    # A history, and a topic with `remove_idle`, start where the first watch did.
    state = None if setting in ("history", "remove_idle") else pack(resource.machine.snapshot())
    found = resource.identity()[1:], resource.machine.folkmoot_config(), state
    world.owner.close()
    world.tick(60_000)
    return answer if type(write[0]) is int else answer[1:], found, world.resource is None


@pytest.mark.heavy
@pytest.mark.parametrize(("type_name", "watch", "setting"), CASES)
@pytest.mark.parametrize(
    "route", ["write", "snapshot", "transaction", "rejected transaction", "own watch", "open"]
)
def test_first_write_after_a_watch_decides_the_settings_of_a_resource(
    type_name, watch, setting, route
):
    case = type_name, watch, setting, route
    assert outcome(*case, watched="x") == outcome(*case, watched="x/other")


def test_watches_and_waits_learn_the_initial_value():
    world = Teams()
    world.dashboard.do(world.watch(), "wait_for", 7, 3, None)
    assert world.ask(SEATS, "get") == 5
    assert world.owner.do(SEATS, "add", 2)[0] == "out_of_bounds"
    assert (world.resource.is_placeholder, world.dashboard.events()) == (True, [])
    world.owner.do(SEATS, "set", 5)
    world.owner.do(SEATS, "add", 1)
    events = [event[3:] for event in world.dashboard.events()]
    assert events == [["changed", [5, 0]], ["done", [7, 5]], ["changed", [6, 5]]]


def test_an_earlier_watch_can_catch_up_without_a_gap():
    world = Teams()
    topic, values = world.watch("topic"), world.watch("map", name="x/map")
    world.owner.do(named("x", "topic", age_ms=1000, remove_idle=1), "publish", b"")
    world.owner.do(named("x/map", "map", history=10), "set", "key", b"")
    assert world.ask(topic, "read", topic, 1)[0] == topic - 1
    assert world.ask(values, "folkmoot_history", values, False, 0) is not None
    assert "folkmoot.progress" in world.dashboard.kinds()


@pytest.mark.parametrize("is_transaction", [False, True])
def test_a_write_without_settings_keeps_the_defaults(is_transaction):
    world = Teams()
    write = [world.owner.do(named("x", "counter"), "subscribe", "prefix", "")[0], "add", [1]]
    together(world.owner, write) if is_transaction else world.owner.send(write)
    assert world.owner.do(SEATS, "add", 1)[1][0] == 2


@pytest.mark.parametrize("first", [("add", [1]), ("subscribe", ["prefix", ""])])
@pytest.mark.parametrize("references", [(SEATS, SEATS), (SEATS, None), (None, SEATS)])
def test_a_transaction_is_checked_with_the_settings_that_it_applies(first, references):
    world = Teams()
    resource_id = world.watch()
    one, other = (reference or resource_id for reference in references)
    together(world.owner, [one, *first], [other, "add", [2]])
    is_unbounded = references[0] is None and first[0] == "add"
    assert (world.faults, world.ask(resource_id, "get")) == ([], 3 if is_unbounded else 0)


def test_only_a_client_that_may_create_sets_the_settings():
    world = Teams()
    world.watch()
    world.rule("x", "read", who="client/reader")
    reader = world.as_("client/reader")
    reader.do(SEATS, "subscribe", "prefix", "")
    reader.do(0, "open", *SEATS)
    assert world.dashboard.do(SEATS, "add", 1)[0] == DENIED
    assert world.resource.is_placeholder
    world.owner.do(SEATS, "add", 1)
    assert [world.mux.directory.quotas.used(who, "resources") for who in (ANN, DASHBOARD)] == [1, 0]


def test_a_writer_at_its_resource_quota_sets_the_settings_but_is_not_charged():
    world = Teams()
    world.quota(resources=0)
    world.watch()
    assert world.owner.do(SEATS, "add", 1)[1][0] == 6
    assert [world.mux.directory.quotas.used(who, "resources") for who in (ANN, DASHBOARD)] == [0, 1]


def test_a_watch_still_decides_below_level_8():
    world = Teams(level=7)
    world.watch()
    assert world.resource.identity()[-1] == DASHBOARD
    assert world.owner.do(SEATS, "add", 1)[1][0] == 1
