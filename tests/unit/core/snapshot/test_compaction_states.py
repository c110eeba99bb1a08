"""The phase table of compaction is complete, and only its owner applies it."""

import ast

import pytest

from folkmoot.core.snapshot.compaction_states import IGNORED, STOPPED, TRANSITIONS, Input, Phase
from tests import ROOT

STEPS = {Input.AT_BOUNDARY, Input.NO_BOUNDARY, Input.RECLAIMABLE, Input.DATA_DELETED, Input.TIMER}
FREEZE_RESULTS = {Input.SERIALIZED, Input.SAVE_FAILED}
WRITE_RESULTS = {Input.WRITTEN, Input.ABANDONED}
INSTALL_RESULTS = {Input.INSTALLED, Input.INSTALL_ABANDONED}
RESULTS = FREEZE_RESULTS | WRITE_RESULTS | INSTALL_RESULTS
IMPOSSIBLE = {
    Phase.IDLE: RESULTS | {Input.TIMER},
    Phase.SEALING: RESULTS | {Input.TIMER},
    Phase.SEAL_BACKOFF: RESULTS,
    Phase.FREEZING: STEPS | WRITE_RESULTS | INSTALL_RESULTS,
    Phase.WRITING: STEPS | FREEZE_RESULTS | INSTALL_RESULTS,
    # The storage answers in order, so a seal is answered before a later write.
    Phase.WRITE_BACKOFF: RESULTS | {Input.RECLAIMABLE, Input.SEALED, Input.SEAL_FAILED},
    Phase.STOPPED: STEPS | FREEZE_RESULTS | WRITE_RESULTS | {Input.INSTALL_BEGUN},
    Phase.STOPPED_FREEZING: STEPS | FREEZE_RESULTS | WRITE_RESULTS | {Input.INSTALL_BEGUN},
    Phase.STOPPED_WRITING: STEPS | FREEZE_RESULTS | {Input.INSTALL_BEGUN},
}


@pytest.mark.parametrize("phase", Phase)
def test_each_input_is_handled_ignored_or_impossible(phase):
    assert sorted([*TRANSITIONS[phase], *IGNORED[phase], *IMPOSSIBLE[phase]]) == sorted(Input)


def reachable(start, inputs):
    found, new = {start}, [start]
    while new:
        for event, (phase, _) in TRANSITIONS[new.pop()].items():
            if event in inputs and phase not in found:
                found.add(phase)
                new.append(phase)
    return found


def test_every_phase_is_reachable():
    assert reachable(Phase.IDLE, set(Input)) == set(Phase)


@pytest.mark.parametrize("phase", sorted(set(Phase) - STOPPED))
def test_every_phase_ends_without_new_entries(phase):
    """A full member stores nothing until its compaction has ended."""
    assert Phase.IDLE in reachable(
        phase, {Input.SEALED, Input.SERIALIZED, Input.WRITTEN, Input.TIMER}
    )


@pytest.mark.heavy
def test_no_other_class_assigns_to_the_policy():
    found = [
        f"{path.name}:{node.lineno}"
        for package in ("core", "server")
        for path in (ROOT / "folkmoot" / package).rglob("*.py")
        if "compacti" in (source := path.read_text(encoding="utf-8"))
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store)
        if ast.unparse(node.value).endswith(("compacting", "compaction"))
    ]
    assert not found
