"""Runs with idempotency keys are clean, and their check catches a broken product."""

from collections import Counter

import attrs
import pytest

from folkmoot.core.state.applying.keyed_writes import KeyedWrites
from folkmoot.core.state.idempotency_keys import IdempotencyKeys
from tests.search.sim.options import Options
from tests.search.sim.simulation import clean, fails_by
from tests.search.sim.trace import WITH_KEYS
from tests.support.sampling import scaled

FAULTY = Options(
    work_rate=0.2,
    keyed_rate=15.0,
    duration_s=6.0,
    compacts=True,
    crash_rate=0.5,
    transfer_rate=0.5,
    client_crash_rate=0.3,
)
_record = KeyedWrites.record
BUGS = {
    "a key is not recorded": (KeyedWrites, "record", lambda *_: None),
    "other results are recorded": (
        KeyedWrites,
        "record",
        lambda writes, marker, operations, answers: _record(
            writes, marker, operations, [[0, 0]] * len(answers)
        ),
    ),
    "keys expire early": (IdempotencyKeys, "expire", lambda keys, _: keys.__init__()),
}


def test_runs_with_keys_are_clean_and_reach_every_case():
    counts = Counter()
    for seed in range(scaled(3, 40)):
        counts.update(clean(attrs.evolve(FAULTY, seed=seed), None).counts)
    assert [name for name in WITH_KEYS if not counts[name]] == []


@pytest.mark.parametrize("bug", BUGS)
def test_a_bug_is_caught(bug, monkeypatch):
    monkeypatch.setattr(*BUGS[bug])
    assert any(fails_by("OncePerKey", attrs.evolve(FAULTY, seed=seed)) for seed in range(3))
