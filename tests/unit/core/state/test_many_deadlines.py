"""Deadlines in so many buckets that these are cut and joined."""

from __future__ import annotations

from random import Random

import pytest

from folkmoot.core.state import deadlines
from folkmoot.core.state.deadlines import Deadlines


def test_deadlines_stay_ordered_as_the_table_grows_and_shrinks(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(deadlines, "_BUCKET_MAX", 8)
    monkeypatch.setattr(deadlines, "_BUCKET_MIN", 3)
    rng, real, model = Random(0), Deadlines(), dict[str, int]()
    for share_set in (0.9, 0.5, 0.1):
        for _ in range(600):
            key = str(rng.randrange(100))
            if rng.random() < share_set:
                model[key] = rng.randrange(1000)
                real.set(1, key, model[key])
            else:
                model.pop(key, None)
                real.clear(1, key)
            due = sorted((time, 1, key) for key, time in model.items() if time <= 500)
            assert real.due(500, 20) == due[:20]
            assert real.next() == min(model.values(), default=None)
