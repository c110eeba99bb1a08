"""Servers reject deny rules that protect nothing, but replay those already in the log."""

import pytest

from tests.search.fuzz.intruders import ROOT
from tests.support.replica.access import ANN, Caller, cluster
from tests.support.state.access import World


@pytest.mark.parametrize(
    "name", ["wages\r", "\ufeffwages", "wages\ufe0f", "wages/", "wages:*", "*"]
)
def test_a_stray_character_is_rejected_only_on_admission(name):
    world = cluster()
    admin = Caller(world, ROOT)
    admin.open()
    (error,) = admin.do([0, "set_rules", [ANN, name, ["read"], False]])
    assert error[1] == "bad_command"
    assert name not in [
        rule.name for rule in world.members[1].replica.multiplexer.sessions.policy.rules
    ]
    assert admin.do([0, "set_rules", [ANN, name, ["read"], None]]) == []


def test_a_logged_rule_still_applies(monkeypatch):
    # Admit the rule as an older leader would.
    monkeypatch.setattr("folkmoot.core.replica.serving.admission.check_rule", lambda *_: None)
    world = World()
    world.rule("wages\r", "read", allows=False)
    assert world.root.do(0, "set_rules", ANN, "wages\r", ["read"], None) == 1
