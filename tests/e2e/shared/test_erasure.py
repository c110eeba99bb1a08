"""A directory that is open only briefly still erases deleted data."""

from functools import partial

import pytest

import folkmoot
from folkmoot.runtime.system.clocks import boot_clock
from folkmoot.server.node import Node

DAY_S = 24 * 3600


def later(days):
    return boot_clock() + days * DAY_S


@pytest.mark.slow
async def test_a_periodic_script_erases_a_deleted_value_within_four_weeks(tmp_path, monkeypatch):
    def copies():
        files = [path for path in tmp_path.rglob("*") if path.is_file()]
        return [path.name for path in files if b"a secret" in path.read_bytes()]

    for day in range(0, 38, 2):
        clock = partial(later, day)
        monkeypatch.setattr("folkmoot.server.node.Node", partial(Node, clock=clock))
        monkeypatch.setattr("folkmoot.server.server.boot_clock", clock)  # so that downtime counts
        async with folkmoot.open(tmp_path / "data") as cluster:
            notes = cluster.map("notes")
            if day == 0:
                await notes.set_many({"secret": "a secret", "other": "x" * 5000})
            await (notes.delete("secret") if day == 8 else notes.set("day", day))
        assert copies() or day > 14
    assert not copies()
