"""How `folkmoot check` judges what the members say."""

from __future__ import annotations

from typing import Any

import pytest

from folkmoot.cli.operate.check import with_limits
from folkmoot.server.reports.members import ClusterView, MemberView
from folkmoot.server.reports.problems import MEASURES, State, problems_of

TIGHT = {"free_bytes": 1500e6, "reserve_bytes": 1000e6}


def view(*, leads: bool = True, **said: Any) -> ClusterView:
    status = {"connections": 1, "connections_max": 100, "term": 1, "commit_index": 1, **said}
    status, seen = {"role": "leader", **status}, said.get("members", [{}])[0]
    one = MemberView(1, "c:1", "p:1", True, False, 0, "", status, seen_by_leader=seen)
    return ClusterView((one,), one if leads else None)


@pytest.mark.parametrize(
    ("said", "states"),
    [
        ({"connections": 79}, []),
        ({"connections": 80}, [State.WARNING]),
        ({"connections": 95, "broken": 1}, [State.CRITICAL, State.WARNING]),
        ({"drained": True}, [State.CRITICAL, State.WARNING]),
        ({"role": "pre_candidate"}, [State.CRITICAL, State.WARNING]),
        ({"members": [{"node_id": 1, "last_contact_s": 9}]}, [State.CRITICAL, State.WARNING]),
        ({"leads": False}, [State.CRITICAL]),
        ({"storage": {"low": True}}, [State.CRITICAL]),
        ({"storage": TIGHT}, [State.WARNING]),
    ],
)
def test_problems_with_the_worst_first(said: dict[str, Any], states: list[State]) -> None:
    assert [state for state, *_ in problems_of(view(**said), MEASURES)] == states


def test_a_threshold_of_none_disables_an_upper_or_lower_limit() -> None:
    measures = with_limits({State.WARNING: ("disk=none", "clients=none")})
    assert not problems_of(view(connections=80, storage=TIGHT), measures)
