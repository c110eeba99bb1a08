"""When a leader's own disk is too far behind. Whole servers: replica/test_bugs_slow_disk.py."""

from __future__ import annotations

from folkmoot.core.raft.disk_lag import DiskLag
from tests.support.raft.network import Network

PATIENCE_MS = 1000
"""Two election timeouts."""


def test_disk_lag_counts_from_the_commit_and_allows_for_slow_peers() -> None:
    network = Network()
    network.elect(1)
    network.run(1.0)
    network.hold_disk(1)
    appended_at = network.propose(1, "a").log_time
    lag = DiskLag(network[1].state)
    assert lag.overdue_ms(appended_at) == 0
    committed_at = appended_at + 5000
    assert lag.overdue_ms(committed_at) == 0, "nobody else has it either"
    network.settle()
    borne_ms = PATIENCE_MS + 2 * 5000
    assert lag.overdue_ms(committed_at + borne_ms) == 0
    told_at = committed_at + borne_ms + 1
    assert lag.overdue_ms(told_at) == borne_ms + 1
    assert lag.overdue_ms(told_at + borne_ms + 1) == 0, "it is repeated at growing intervals"
    network.release_disk(1)
    assert lag.overdue_ms(10 * told_at) == 0


def test_an_entry_that_is_committed_when_it_is_first_seen_lags_from_then_on() -> None:
    network = Network()
    network.hold_disk(1)
    network.elect_with_held_disk(1)
    network.settle()
    seen_at = network[1].log.last_log_time
    assert (network[1].commit_index, network[1].state.effects.durable_index) == (1, 0)
    lag = DiskLag(network[1].state)
    found = [lag.overdue_ms(seen_at + ms) for ms in (0, PATIENCE_MS, PATIENCE_MS + 1)]
    assert found == [0, 0, PATIENCE_MS + 1]


def test_a_leader_whose_disk_hangs_reports_it_and_transfers_leadership() -> None:
    network, notes = Network(), list[str]()
    network.elect(1)
    network.note = notes.append
    network.hold_disk(1)
    network.propose(1, "a")
    network.run(0.9)
    assert network.leader == 1
    network.run(1.0)
    assert network.leader in (2, 3)
    assert any("behind those of the other members" in line for line in notes)
