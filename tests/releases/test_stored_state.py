"""A machine's stored state changes only together with its version."""

import json

import pytest

from folkmoot.primitives import BUILTIN_MACHINES
from folkmoot.primitives.messaging.schedule_machine import ScheduleMachine
from folkmoot.primitives.messaging.topic_machine import TopicMachine
from tests.releases import old_logs
from tests.releases.archives import RECENT_FIXTURES, RECORDED
from tests.releases.stored_state import PATH, current_levels, digests

RECORDS = json.loads(PATH.read_text())
IN_EVERY_RUN = *(f"{name}.logs.xz" for name in RECENT_FIXTURES), RECORDS[-1]["logs"]
CASES = [
    pytest.param(one, marks=() if one["logs"] in IN_EVERY_RUN else pytest.mark.rotating)
    for one in RECORDS
]


def changed_types(record):
    found = digests(old_logs.load(RECORDED / record["logs"]), record["levels"])
    return [name for name, digest in record["digests"].items() if found.get(name) != digest]


@pytest.mark.parametrize("record", CASES)
def test_stored_state_is_unchanged_at_recorded_versions(record):
    changed = changed_types(record)
    assert not changed, (
        f"the stored state of {changed} changed at versions {record['levels']}. Raise the "
        "machine's type_version (or PROGRAM_LEVEL), and write the new form only at that version"
    )


def test_current_version_of_every_machine_is_recorded():
    advice = "run `python -m tests.releases.stored_state`"
    assert RECORDS[-1]["levels"] == current_levels(), advice
    assert {one.type_name for one in BUILTIN_MACHINES} <= RECORDS[-1]["digests"].keys(), advice


def test_added_fields_are_detected(monkeypatch):
    snapshot, remainder = ScheduleMachine.snapshot, TopicMachine.remainder
    monkeypatch.setattr(ScheduleMachine, "snapshot", lambda self: [*snapshot(self), 0])
    monkeypatch.setattr(TopicMachine, "remainder", lambda self: [*remainder(self), 0])
    assert changed_types(RECORDS[-1]) == ["schedule", "topic"]
