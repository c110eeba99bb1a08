"""A new map command cannot corrupt a restore, or reach another type, without a test failing."""

import pytest

from folkmoot.core.errors import UsageError
from folkmoot.core.state.machine import Context, command
from folkmoot.primitives import BUILTIN_MACHINES
from folkmoot.primitives.maps.map_machine import MapMachine
from tests.support.primitives.harness import play

RENAME = "s1 set 'a', b'1'\ns1 rename 'a', 'b'\n"


def with_rename(*, restates):
    @command
    def rename(self, context: Context, key: str, new: str) -> int:
        value = self._values[key]
        revision = self.set(context, new, value)
        if restates:
            context.restate("set", new, value)
        self._remove(context, key, "removed")
        return revision

    return type("BuiltIn", (MapMachine,), {"rename": rename, "__module__": MapMachine.__module__})


def test_a_script_fails_if_a_command_does_not_restate():
    with pytest.raises(UsageError, match=r"retained as 'rename'.*context\.restate"):
        play(with_rename(restates=False), RENAME)
    assert play(with_rename(restates=True), RENAME).endswith("-> 2\n")


def test_a_custom_command_with_the_arguments_of_set_still_restores():
    class Custom(MapMachine):
        @command
        def put(self, context: Context, key: str, value: bytes) -> int:
            return self.set(context, key, value)

    assert play(Custom, "s1 put 'a', b'1'\nrestart\ns1 ? get 'a'").endswith("-> b'1'\n")


def test_a_subclass_gets_a_new_command_only_if_it_adopts_it(monkeypatch):
    rename = with_rename(restates=True).commands["rename"]
    monkeypatch.setattr(MapMachine, "commands", {**MapMachine.commands, "rename": rename})

    class Plain(MapMachine):
        type_name = "plain"

    class Adopting(Plain):
        folkmoot_adopts = frozenset({"rename"})

    assert "rename" not in {*Plain.commands, *Plain.folkmoot_actions, *Plain.folkmoot_shapes}
    assert Adopting.commands.keys() - Plain.commands.keys() == {"rename"}


def test_every_adopted_command_exists():
    for machine in BUILTIN_MACHINES:
        assert getattr(machine, "folkmoot_adopts", set()) <= machine.commands.keys(), machine
