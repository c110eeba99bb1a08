"""Custom machines may use names that Folkmoot adopted after they were written."""

import asyncio
import threading

import pytest

import folkmoot
from folkmoot.core.protocol.levels import PROGRAM
from folkmoot.core.raft import Configuration
from folkmoot.core.replica.membership.machine_versions import MemberTypes
from folkmoot.core.state.machine import Registry
from folkmoot.primitives import BUILTIN_MACHINES
from folkmoot.testing import check_machine
from folkmoot.testing.virtual_time import run

HOOKS = (
    "count_claims draft events_of hand_over has_claim held_up is_before keeps_open owned_by "
    "session_offered snapshot_bytes stays_until stored_bytes watches_of"
)
DECLARATIONS = "action can_be_tried configuration is_proven settings"
LATER_NAMES = f"{HOOKS} {DECLARATIONS}".split()


class Tally(folkmoot.Machine):
    type_name = "example.tally"

    def __init__(self, config):
        self.total = 0

    @folkmoot.command
    def add(self, context, n: int):
        context.accept()
        self.total += n
        return self.total

    def snapshot(self):
        return self.total

    def restore(self, data):
        self.total = data


class OwnQueue(Tally):
    type_name = "queue"


def add(url, machine, command="add", *, delete=False):
    async def main():
        async with folkmoot.open(url, machines=[machine]) as cluster:
            total = await cluster.resource(machine, "r").command(command, 7)
            assert not delete or await cluster.delete("r")
            return total

    return run(main) if url == "memory://" else asyncio.run(main())


@pytest.mark.heavy
@pytest.mark.parametrize("name", LATER_NAMES)
def test_command_may_have_a_later_name(name, caplog):
    machine = type("Child", (type("Old", (Tally,), {name: Tally.add}),), {})
    assert getattr(machine, name) is Tally.add
    assert add("memory://", machine, name, delete=True) == 7
    # Blocking clusters of earlier tests may still log, in their own thread.
    messages = [one.message for one in caplog.records if one.thread == threading.get_ident()]
    assert not [one for one in messages if not one.startswith("the event loop stalled")]


def test_attributes_and_helpers_are_not_hooks():
    class Old(Tally):
        settings = ("a", "b")
        hand_over = "tomorrow"

        def __init__(self, config):
            super().__init__(config)
            self.owned_by, self.stays_until = "ann", "Friday"

        def keeps_open(self):
            raise AssertionError("called as a hook")

    assert Old.settings == ("a", "b")
    assert add("memory://", Old, delete=True) == 7
    with pytest.raises(AssertionError, match="rename it if it is unrelated"):
        check_machine(Old, lambda *_: [("add", [1])], steps=200)


def test_action_that_is_no_right_is_ignored_with_a_warning(caplog):
    guarded = type("Guarded", (Tally,), {"action": "admin"})
    machine = type("Old", (guarded,), {"action": "approve"})
    assert add("memory://", machine) == 7
    assert machine.folkmoot_actions == {"add": "admin"}
    assert "Old.action is 'approve'" in caplog.text


def test_original_hook_may_also_be_a_command(tmp_path):
    class Old(Tally):
        @folkmoot.command
        def session_ended(self, context, session: int):
            self.total += 100
            return self.total

    assert add(tmp_path, Old, "session_ended") == 100
    assert add(tmp_path, Old) == 207


@pytest.mark.parametrize("name", ["queue", "semaphore"])
def test_machine_keeps_the_name_of_a_later_primitive(name, tmp_path):
    machine = type("Old", (Tally,), {"type_name": name})
    assert add(tmp_path, machine) == 7
    with pytest.raises(folkmoot.ConfigError, match=f"'{name}' is a custom machine in the cluster"):
        add(tmp_path, Tally)
    assert add(tmp_path, machine) == 14


def test_machine_cannot_take_over_an_existing_primitive(tmp_path):
    async def put():
        async with folkmoot.open(tmp_path) as cluster:
            await cluster.queue("q").put("job")
            return await cluster.queue("q").size()

    assert asyncio.run(put()) == 1
    with pytest.raises(folkmoot.ConfigError, match="'queue' is built in"):
        add(tmp_path, OwnQueue)
    assert asyncio.run(put()) == 2
    with pytest.raises(folkmoot.UsageError, match="both 'lock'"):
        add("memory://", type("Old", (Tally,), {"type_name": "lock"}))


def test_replaced_primitive_is_refused():
    with pytest.raises(folkmoot.UsageError, match="built-in queue is unavailable"):
        folkmoot.open("memory://", machines=[OwnQueue]).queue("q")


def test_no_level_is_raised_while_members_disagree_about_a_name():
    own = Registry.of([*BUILTIN_MACHINES, OwnQueue]).levels
    members = [
        folkmoot.Member(node_id=n, peer_address=f"p:{n}", client_address=f"c:{n}") for n in (1, 2)
    ]
    types, configuration = MemberTypes(), Configuration.bootstrap(members)
    types.follow(1, configuration, configuration)
    types.on_received(2, Registry.of(BUILTIN_MACHINES).levels)
    assert PROGRAM not in types.known_by_all(own)
    types.on_received(2, own)
    assert types.known_by_all(own) == own


def test_new_names_use_the_reserved_prefixes():
    """A new unprefixed name could collide with a user's. Do not raise these counts."""
    members = [name for name in vars(folkmoot.Machine) if not name.startswith(("_", "folkmoot_"))]
    types = [one for one in BUILTIN_MACHINES if not one.type_name.startswith("folkmoot.")]
    assert len(members) == 36, "start a new member of Machine with folkmoot_"
    assert len(types) == 23, "start a new built-in type_name with folkmoot."


@pytest.mark.parametrize("kind", [folkmoot.Machine, folkmoot.Context])
def test_members_for_built_in_machines_are_in_a_private_base(kind):
    assert {name for name in vars(kind) if name.startswith("folkmoot_")} <= {
        "folkmoot_strict_replay"
    }
