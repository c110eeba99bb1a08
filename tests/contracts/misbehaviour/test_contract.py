"""Every form of running the application's code, against every way in which that code misbehaves.

`table.py` states the results. Each cell checks that another client makes progress, that every item
is accounted for, and that the advised remedy works. A normal run is a sample that covers each form,
fault and rule. `THOROUGH=1` runs every cell.
"""

import json
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack
from functools import cached_property

import anyio
import pytest

import folkmoot.sync
from folkmoot.cli import app as cli
from folkmoot.client import background
from folkmoot.server.reports import queues
from folkmoot.testing import Simulation, virtual_time
from tests import ROOT
from tests.contracts.misbehaviour import table
from tests.contracts.misbehaviour.application import Culprit, Journal
from tests.contracts.misbehaviour.scenario import Scenario
from tests.support.gateway import harness as support
from tests.support.sampling import rotating_cells

CELLS = [cell for cell in table.PRODUCT if not table.why_not(cell)]


class Simulated:
    """The culprit is a simulated process."""

    quiet_s, discarded = 10, None

    def __init__(self, simulation):
        self.simulation, self.url = simulation, simulation.url

    def start(self, cell, *arguments):
        self.process = self.simulation.start(Culprit(cell, self.url, *arguments).in_tasks)

    def kill(self):
        self.simulation.kill(self.process)


class Real:
    """The culprit is a process. Its shared directory was restored from a backup."""

    quiet_s = 0.5

    def __init__(self, root, stack):
        old, self.url, backup = f"shared://{root}/old", f"shared://{root}/new", f"{root}/backup"
        command = [sys.executable, "-m", "tests.contracts.misbehaviour.application"]
        self.launcher = stack.enter_context(
            subprocess.Popen(command, cwd=ROOT, text=True, stdin=subprocess.PIPE)
        )
        with folkmoot.sync.open(old) as cluster:
            cluster.topic("clock").publish(0)
            assert not cli.run(["snapshot", "save", backup, "--url", old])
            self.discarded = cluster.topic("clock").publish(0)
        assert not cli.run(
            [
                "snapshot",
                "restore",
                "--no-successor",
                backup,
                "--embedded",
                "--data-dir",
                f"{root}/new",
            ]
        )
        stack.enter_context(folkmoot.sync.open(self.url)).wait_ready(30)
        self.stack, self.is_running = stack, False

    @cached_property
    def gateway(self):
        return str(self.stack.enter_context(support.process(self.url))[1].base_url)

    def start(self, cell, *arguments):
        url, self.is_running = self.gateway if cell.runtime == "http" else self.url, True
        print(json.dumps([cell, url, *arguments]), file=self.launcher.stdin, flush=True)

    def kill(self):
        if self.is_running:
            self.is_running = False
            print("kill", file=self.launcher.stdin, flush=True)


@pytest.fixture(scope="module")
def real(tmp_path_factory):
    with ExitStack() as stack:
        yield Real(tmp_path_factory.mktemp("misbehaviour"), stack)


def is_simulated(cell):
    """A simulated process has no clock or exit of its own, and its store is never restored."""
    return cell.runtime == "asyncio" and not cell.has(fault=f"exits restored {table.CLOCKS}")


def features(cell):
    rules = (number for number, (selection, _) in enumerate(table.RULES) if cell.has(**selection))
    return {*cell, *rules}


ALWAYS = [
    {"form": "take", "fault": "finishes swallows strays", "runtime": "asyncio trio"},
    {"form": "run", "fault": "finishes swallows strays cancelled", "runtime": "asyncio"},
    {"form": "take election.run", "fault": "strays"},
    {"form": "on_message", "fault": "hangs", "runtime": "asyncio threads"},
    {"form": "grant.on_lost", "fault": "threadless"},
    {"form": "http.events", "fault": "restored"},
]
"""Cells that reach code of their own under a rule that they share with others."""


def sample():
    """Choose cells greedily until they cover every value and rule. Ties go to virtual time."""
    chosen = [cell for cell in CELLS if any(cell.has(**selection) for selection in ALWAYS)]
    covers = {cell: features(cell) for cell in CELLS}
    missing = set().union(*covers.values()).difference(*map(covers.get, chosen))
    while missing:
        chosen.append(max(CELLS, key=lambda one: (len(covers[one] & missing), is_simulated(one))))
        missing -= covers[chosen[-1]]
    return chosen


@pytest.mark.slow
@pytest.mark.parametrize("cell", rotating_cells(CELLS, 53, always=sample()), ids="-".join)
def test_cell(cell, request, tmp_path, caplog, monkeypatch):
    journal = Journal(tmp_path / "journal")

    async def simulate():
        async with Simulation(seed=0, servers=1) as simulation:
            await Scenario(cell, Simulated(simulation), journal, caplog).run()

    monkeypatch.setattr(queues, "BLOCKED_S", 0.3)
    if is_simulated(cell):
        monkeypatch.setattr(background, "STUCK_S", 3)
        virtual_time.run(simulate)
    else:
        world = request.getfixturevalue("real")
        request.addfinalizer(world.kill)
        anyio.run(Scenario(cell, world, journal, caplog).run)


def test_every_rule_applies_and_every_omitted_cell_is_counted():
    for selection, _ in table.RULES:
        assert any(cell.has(**selection) for cell in CELLS), selection
    counts = Counter(map(table.why_not, table.PRODUCT))
    assert counts[None] == 621
    assert [counts[why] for why in table.INAPPLICABLE] == [
        50,
        78,
        12,
        34,
        129,
        32,
        44,
        22,
        37,
        9,
        6,
        5,
        15,
        2,
        4,
    ]
