"""Each rule of the doctor, on both sides of its limit."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from folkmoot.core.config import NodeConfig
from folkmoot.server.reports import diagnosis
from folkmoot.server.reports.problems import Finding
from folkmoot.server.self_report import host_facts, settings_of


def host(free: int | None, swap: int | None, may_swap: bool = True) -> Finding:
    facts = {"memory_free_bytes": free, "swap_bytes": swap, "may_swap": may_swap}
    return max(diagnosis.of_host(host_facts() | facts))


RULES: dict[Callable[..., Finding], dict[tuple[Any, ...], int]] = {
    diagnosis.of_voters: {(1,): 1, (3,): 0, (4,): 1, (3, 1): 0, (3, 2): 2, (4, 2): 2},
    diagnosis.of_descriptors: {(9, 10): 1, (10, 10): 0},
    diagnosis.of_space: {(9, 10): 2, (11, 10): 1, (10**9, 10): 0},
    diagnosis.of_syncs: {(1, 99, 0.5): 0, (1, 300, 0.5): 1, (30, 30, 0.5): 1, (300, 300, 0.5): 2},
    diagnosis.of_file_system: {("ext4",): 0, ("overlay",): 1, ("nfs4",): 1},
    diagnosis.of_certificate: {(3e6,): 0, (1e6,): 1, (1e5,): 2},
    diagnosis.of_clock: {(15, 10, 20): 0, (7, 10, 20): 1, (23, 10, 20): 1},
    host: {(None, None): 0, (1, 0): 1, (10**9, 1): 1, (10**9, 1, False): 0},
}


@pytest.mark.parametrize("rule", RULES)
def test_every_diagnosed_problem_has_advice(rule: Callable[..., Finding]) -> None:
    for facts, state in RULES[rule].items():
        assert (rule(*facts).state, bool(rule(*facts).advice)) == (state, state > 0), facts


def test_a_fourth_voter_lets_no_more_fail() -> None:
    assert diagnosis.of_voters(4).text == "4, of which 1 may fail"


def test_voters_that_are_down_have_failed_already() -> None:
    assert diagnosis.of_voters(3, 1).text == "3, of which 1 down; 0 more may fail"
    assert diagnosis.of_voters(5, 1).text == "5, of which 1 down; 1 more may fail"


def test_a_running_server_is_judged_by_its_settings() -> None:
    settings = settings_of(NodeConfig())
    settings["storage"]["fsync"] = False
    report = {"settings": settings, "host": host_facts(), "storage": {"sync_ewma_ms": 1}}
    assert "fsync is off" in max(diagnosis.of_report(report | {"connections_max": 1})).text
