"""The clock that a server's leases and timers go by, on a system whose clocks the test sets."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from types import SimpleNamespace

import pytest

from folkmoot.runtime.system import clocks
from folkmoot.server import server
from tests.support.raft.single import in_office


def clock_of(readings: dict[str, float]) -> Callable[[], float]:
    """Return the clock that a server chooses where the system has these."""
    assert inspect.signature(server.Server).parameters["clock"].default is clocks.boot_clock
    system = SimpleNamespace(clock_gettime=readings.get, **{name: name for name in readings})
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(clocks, "time", system)
        return clocks._boot_clock()


def lease_survives(**steps_s: float) -> bool:
    """Whether a fresh lease still holds after these clocks have jumped."""
    leader = in_office()
    readings = dict.fromkeys(("CLOCK_REALTIME", "CLOCK_MONOTONIC", "CLOCK_BOOTTIME"), leader.now)
    clock = clock_of(readings)
    assert leader.raft.lease_valid(clock())
    for name, step_s in steps_s.items():
        readings[name] += step_s
    return leader.raft.lease_valid(clock())


def test_bug_c8_a_lease_ends_while_the_machine_is_suspended() -> None:
    assert not lease_survives(CLOCK_REALTIME=10, CLOCK_BOOTTIME=10)


def test_bug_c9_setting_the_time_of_day_neither_ends_nor_prolongs_a_leader_lease() -> None:
    assert lease_survives(CLOCK_REALTIME=7200)
    assert not lease_survives(CLOCK_REALTIME=-7200, CLOCK_MONOTONIC=10, CLOCK_BOOTTIME=10)
