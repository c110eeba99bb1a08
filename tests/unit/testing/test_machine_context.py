"""The harness and a server agree on valid and invalid uses of every member of a context."""

import pytest

from folkmoot import kit
from folkmoot.core.config import LimitsConfig
from folkmoot.core.state.machine import Registry
from folkmoot.testing import MachineHarness, check_machine
from tests.support.core.scratch import Log, finish, restore

LIMITS = LimitsConfig()
DEEP = "[[[[[[[[1]]]]]]]]"
CALLS = {
    # member: (valid in a command, invalid in a command). `s` is a session, `item` a retained index.
    "index": (["c.index", "c.index = 1"], ["c.index()"]),
    "time": (["c.time", "c.time = -1"], ["c.time()"]),
    "session": (["c.session"], ["c.sessions"]),
    "version": (["c.version"], ["c.version = 2"]),
    "epoch": (["c.epoch"], ["c.epoch = 2"]),
    "folkmoot_attempt": (["c.folkmoot_attempt"], ["c.folkmoot_attempt = 1"]),
    "folkmoot_until": (["c.folkmoot_until"], ["c.folkmoot_until = 1"]),
    "folkmoot_level": (["c.folkmoot_level"], ["c.folkmoot_level = 1"]),
    "folkmoot_override": (["c.folkmoot_override('x')"], ["c.folkmoot_override(name='x')"]),
    "folkmoot_end_overrides": (["c.folkmoot_end_overrides()"], ["c.folkmoot_end_overrides(1)"]),
    "folkmoot_carries": (["c.folkmoot_carries('x')"], ["c.folkmoot_carries()"]),
    "accept": (["c.accept"], ["c.accept(1)"]),
    "client_name": (["c.client_name(s)", "c.client_name(999)"], ["c.client_name([s])"]),
    "lives": (["c.lives(s)", "c.lives(s, 5)"], ["c.lives([s])", "c.lives(s, 'x')"]),
    "is_overdue": (["c.is_overdue(s)"], ["c.is_overdue([s])"]),
    "fulfilled": (["c.fulfilled(s, 5)"], ["c.fulfilled([s], 5)", "c.fulfilled(s, None)"]),
    "folkmoot_was_released": (["c.folkmoot_was_released(s)"], ["c.folkmoot_was_released([])"]),
    "folkmoot_watch_silence": (["c.folkmoot_watch_silence(s)"], ["c.folkmoot_watch_silence([])"]),
    "folkmoot_note_deletion": (
        ["c.folkmoot_note_deletion('x', 2)"],
        ["c.folkmoot_note_deletion()"],
    ),
    "folkmoot_track_record": (["c.folkmoot_track_record()"], ["c.folkmoot_track_record(1)"]),
    "folkmoot_publish_all": (
        ["c.folkmoot_publish_all([s], 'x', [1, 2])"],
        ["c.folkmoot_publish_all([s], 'x', [])", "c.folkmoot_publish_all([s], 'x', [{1}])"],
    ),
    "worked": (["c.worked(0)"], ["c.worked(2.5)", "c.worked(-1)", "c.worked(True)"]),
    "note": (
        ["c.note('x', s, 1, 2, 'y' * 499)"],
        [
            "c.note('x', s, why='y' * 500)",
            "c.note('x', s, why=None)",
            r"c.note('\ud800', s)",
            "c.note('x', None)",
            "c.note('x', s, 1 << 70)",
            "c.note('x', s, waited_ms=0.5)",
        ],
    ),
    "publish": (
        ["c.publish(s, 'x', [1], keep=True)", "c.publish({s}, 'x')", "c.publish([], 'x')"],
        [
            "c.publish(s, 5)",
            r"c.publish(s, '\ud800')",
            "c.publish(True, 'x')",
            "c.publish(None, 'x')",
            "c.publish({s, None}, 'x')",
            "c.publish(s, 'x', {1})",
            f"c.publish(s, 'x', {DEEP})",
            f"c.publish(s, 'x', bytes({LIMITS.session_event_bytes_max}), keep=True)",
        ],
    ),
    "set_deadline": (
        ["c.set_deadline('k', 500)", "c.set_deadline('k', 1 << 80)"],
        ["c.set_deadline(1, 5)", "c.set_deadline('k', 0.5)", r"c.set_deadline('\ud800', 5)"],
    ),
    "postpone_deadline": (
        ["c.postpone_deadline('late', 5)", "c.postpone_deadline('none', 5)"],
        ["c.postpone_deadline('late', 0.5)"],
    ),
    "clear_deadline": (["c.clear_deadline('none')"], ["c.clear_deadline(5)"]),
    "clear_deadlines": (["c.clear_deadlines()"], ["c.clear_deadlines('k')"]),
    "retain": (
        ["c.retain()", "c.retain(3)"],
        ["c.retain(0)", "c.retain(True)", "c.retain((1 << 24) + 1)", "c.retain(); c.retain()"],
    ),
    "restate": (
        ["c.retain(); c.restate('x', 1)"],
        ["c.restate('x')", "c.retain(); c.restate('x', {1})"],
    ),
    "supersede": (
        ["c.supersede(item)", "c.supersede(item, 1)"],
        ["c.supersede(item, 2)", "c.supersede(float(item))", "c.supersede(item, True)"],
    ),
    "supersede_all": (
        ["c.supersede_all([item], [(item, 1)])", "c.supersede_all([])"],
        ["c.supersede_all([item, item])", "c.supersede_all([], [item])"],
    ),
    "not members": ([], ["c.config", "c.events", "c.end(s)", "c.cache = 1"]),
}
HOOKS = ["on_deadline", "session_ended"]
PLACES = ["accepted", "rejected", "tried", "read", "stale", "restore_item", *HOOKS]


def probe(code, place):
    """Return a machine class that runs `code` in one place."""

    class Probe(kit.Machine):
        type_name = "test.probe"
        retention = kit.Retention.ENTRIES
        can_be_tried = place == "tried"
        item = peer = 0

        def run(self, here, context):
            if here == place:
                exec(code, {"c": context, "s": self.peer, "item": self.item})

        @kit.command
        def prepare(self, context: kit.Context, peer: int) -> None:
            context.accept()
            context.retain(2)
            context.set_deadline("soon", 10)
            context.set_deadline("late", 1000)
            self.item, self.peer, self.kept = context.index, peer, context

        @kit.command
        def write(self, context: kit.Context) -> None:
            self.run("rejected", context)
            if place == "rejected":
                raise kit.ConditionFailed("no")
            self.run("tried", context)
            context.accept()
            self.run("accepted", context)

        @kit.query
        def read(self, context: kit.QueryContext) -> None:
            self.run("read", context)
            self.run("stale", self.kept)

        def on_deadline(self, context, key):
            self.run("on_deadline", context)

        def session_ended(self, context, session):
            self.run("session_ended", context)

        def snapshot(self):
            return None

        def restore_item(self, context, name, args, ordinals):
            self.run("restore_item", context)

    return Probe


def succeeds(call):
    try:
        call()
    except kit.ConditionFailed:
        return True
    except Exception:  # noqa: BLE001
        return False
    return True


def in_harness(kind, place, thorough=True):
    harness = MachineHarness(kind, thorough=thorough)
    harness.command(1, "prepare", 2)
    calls = {
        "read": lambda: harness.query(1, "read"),
        "stale": lambda: harness.query(1, "read"),
        "restore_item": lambda: harness.log.restore({}, None),
        "on_deadline": lambda: harness.advance(10),
        "session_ended": lambda: harness.end(1),
    }
    return succeeds(calls.get(place, lambda: harness.command(1, "write")))


def restart(log):
    log.snapshot.take(finish(log.mux.freeze()))
    restore(log.snapshot, log.registry, log.limits)


def on_server(kind, place):
    log = Log(LIMITS, Registry.of([kind]))
    client, peer = log.client(), log.client()
    resource = client.open("p", kind.type_name)
    assert client.do(resource, "prepare", peer.id) is None
    if place == "tried":
        return not client.send([0, "together", [1]], [resource, "write", []])[0].errors
    calls = {
        "read": lambda: log.query(resource, "read"),
        "stale": lambda: log.query(resource, "read"),
        "restore_item": lambda: restart(log),
        "on_deadline": lambda: log.tick(10),
        "session_ended": client.close,
    }
    return succeeds(calls.get(place, lambda: client.do(resource, "write"))) and not log.faults


def test_every_member_has_valid_and_invalid_calls():
    members = {*dir(kit.Context), *kit.QueryContext.__annotations__}
    assert {name for name in members if name[0] != "_"} == {
        name for name, calls in CALLS.items() if all(calls)
    }


@pytest.mark.heavy
@pytest.mark.parametrize("member", CALLS)
def test_the_harness_agrees_with_a_server(member):
    valid, invalid = CALLS[member]
    for code in valid + invalid:
        server = {place: on_server(probe(code, place), place) for place in PLACES}
        assert server["accepted"] is (code in valid), code
        if member in ("fulfilled", "folkmoot_was_released", "folkmoot_watch_silence"):
            server["stale"] = False  # a server does not notice these uses of a kept context
        assert {place: in_harness(probe(code, place), place) for place in PLACES} == server, code
        assert in_harness(probe(code, "rejected"), "rejected", False) is server["rejected"], code


class Plain(kit.Machine):
    type_name = "test.plain"

    def __init__(self, config):
        pass

    @kit.command
    def write(self, context: kit.Context, key: kit.Key = "") -> None:
        if key == "set":
            raise kit.ConditionFailed("no", {1})

    def snapshot(self):
        return None

    def restore(self, data):
        pass


def reject(*_):
    raise kit.ConditionFailed("only a command or query may")


@pytest.mark.parametrize(
    ("members", "config", "key", "error"),
    [
        ({"type_name": ""}, {}, "", "has no type_name"),
        ({"type_version": 0}, {}, "", "type_version is 0"),
        ({"remainder": reject}, {}, "", "never called"),
        ({"holds_grant": reject}, {}, "", "only a command"),
        ({"keeps_open": reject}, {}, "", "only a command"),
        ({}, {"text": "x" * 5000}, "", "4096 are allowed"),
        ({}, {}, "set", "set"),
        pytest.param({}, {}, "k" * (LIMITS.key_bytes_max + 1), "never fitted", id="long key"),
    ],
)
def test_check_machine_applies_a_servers_other_checks(members, config, key, error):
    with pytest.raises(Exception, match=error):
        check_machine(type("Faulty", (Plain,), members), lambda *_: [("write", [key])], config)
