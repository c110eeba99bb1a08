"""The timeouts that a slow network or disk needs."""

import pytest

from folkmoot.server.reports.timeout_rule import needed_timeouts


@pytest.mark.parametrize(
    ("round_trip_s", "sync_s", "timeouts"),
    [
        (0.001, 0.001, (0.5, 3)),
        (0.12, 0.01, (0.5, 5)),
        (0.002, 0.1, (0.5, 4)),
        (0.12, 0.1, (0.7, 7)),
        (0.002, 0.3, (1.0, 8)),
        (0.3, 0.01, (1.0, 11)),
        (0.2, 0.1, (0.9, 9)),
    ],
)
def test_timeouts_are_rounded_up(round_trip_s, sync_s, timeouts):
    assert needed_timeouts(round_trip_s, sync_s) == timeouts


def test_a_long_election_timeout_needs_a_long_session_timeout():
    assert needed_timeouts(0.001, 0.001, election_timeout_s=3.0) == (3.0, 13)
