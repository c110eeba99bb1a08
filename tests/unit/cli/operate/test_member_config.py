"""What `folkmoot server` makes of its configuration."""

from __future__ import annotations

import pytest

from folkmoot.cli.common.options import Options
from folkmoot.cli.operate.server import member_config
from folkmoot.runtime.system.free_memory import FreeMemory
from tests.support.cli.runner import cli

MIB = 1 << 20


@pytest.mark.parametrize(
    ("free_mib", "given", "expected_mib"),
    [(4000, (), 256), (200, (), 50), (None, (), 0), (4000, ("storage.memory_reserve_bytes=0",), 0)],
)
def test_a_server_program_keeps_a_reserve_unless_it_is_told_otherwise(
    monkeypatch: pytest.MonkeyPatch,
    free_mib: int | None,
    given: tuple[str, ...],
    expected_mib: int,
) -> None:
    free_bytes = None if free_mib is None else free_mib * MIB
    monkeypatch.setattr(FreeMemory, "__call__", lambda self: free_bytes)
    members = ("1=127.0.0.1:7410,127.0.0.1:7400",)
    config = member_config(Options(), 1, None, "data", members, given, None).node
    assert config.storage.memory_reserve_bytes == expected_mib * MIB


@pytest.mark.parametrize("free_bytes", [20 << 20, 1 << 30, None])
def test_a_server_reports_too_little_memory_before_anything_else(free_bytes, monkeypatch):
    monkeypatch.setattr(FreeMemory, "__call__", lambda self: free_bytes)
    done = cli("server --set unknown=1", code=2)
    assert ("raise its memory limit" in done.err) == (free_bytes == 20 << 20)
