"""Every form of holding a grant, against every ending, runtime and kind of URL.

`table.py` states the results. A normal run covers each pair of values and each way to acquire, and
`THOROUGH=1` every cell. Holders that an ending waits for also try each cleanup of `cleanups.py`.
"""

import inspect
import json
import re
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack
from itertools import combinations, product
from uuid import uuid4

import pytest

import folkmoot
import folkmoot.sync
from folkmoot.testing.servers import three_servers
from tests import ROOT
from tests.contracts.grants import table
from tests.contracts.grants.application import (
    ENDINGS,
    Cell,
    Journal,
    compete,
    next_waiter,
    resource_of,
)
from tests.contracts.grants.cleanups import CLEANUPS
from tests.contracts.grants.forms import FORMS, SHARD_SUFFIX, SLOT_SUFFIX
from tests.contracts.grants.runtimes import Threads, drive
from tests.contracts.grants.table import AFTER, AT_ONCE, BLOCKED, HEIR, LEASE, Outcome
from tests.support.sampling import rotating_cells

RUNTIMES = "threads", "asyncio", "trio"
URLS = "shared", "servers", "memory", "directory"
LOSSES = "expiry", "eviction", "deletion"
THREADS = Threads()
QUIET_S = 0.15
"""How long a cell watches for something that should not happen."""


def possible(forms=FORMS, endings=ENDINGS):
    return allowed(Cell(*values) for values in product(forms, endings, RUNTIMES, URLS))


def allowed(cells):
    return [one for one in cells if not any(table.matches(one, no) for no in table.IMPOSSIBLE)]


def pairs(cell):
    return set(combinations(cell[:4], 2))


def pairwise():
    """Choose cells greedily. Ties go to threads on shared://, which has the most moving parts."""
    everything = possible()
    # Close, exit and hand-over stop threads and tasks in different ways, so both are tried.
    stopping = [one for one in everything if table.RULES[one.ending].awaited]
    chosen = [one for one in stopping if (one.runtime, one.url) == ("threads", "shared")]
    missing = set().union(*map(pairs, everything)).difference(*map(pairs, chosen))
    for form, ending in product(FORMS, ENDINGS):
        cells = possible([form], [ending])
        if (form, ending) not in missing:
            cells = [one for one in cells if one.runtime != "threads"]
        if cells:
            chosen.append(max(cells, key=lambda one: len(pairs(one) & missing)))
            missing -= pairs(chosen[-1])
    return chosen


def with_ways(cells):
    """Let the ways of each form take turns."""
    turns = Counter()
    for cell in cells:
        turns[cell.form] += 1
        yield cell._replace(way=turns[cell.form] % len(FORMS[cell.form]))


def with_cleanups():
    """Return the cells whose cleanup acquires, or awaits without a shield."""
    urls = {"threads": "shared", "asyncio": "shared", "trio": "servers"}
    return allowed(
        cell._replace(cleanup=cleanup)
        for cell, cleanup in product(possible(), CLEANUPS)
        if cleanup != "write"
        if table.expected(cell).awaited or (cleanup == "unshielded" and cell.ending in LOSSES)
        if cell.url == urls[cell.runtime] or (cell.form, cell.url) == ("mutex.passed", "servers")
    )


def sample_of_cleanups():
    """Try each cleanup with each ending and API on changing forms, and the forms without blocks."""
    groups = {}
    for cell in with_cleanups():
        has_no_block = cell.form in ("campaign", "mutex.passed") and cell.cleanup == "lock"
        key = cell.cleanup, cell.ending, cell.runtime == "threads", has_no_block and cell.form
        if (cell.cleanup, cell.runtime) != ("unshielded", "trio"):  # those only rotate
            groups.setdefault(key, []).append(cell)
    return [cells[5 * turn % len(cells)] for turn, cells in enumerate(groups.values())]


EVERYTHING = possible() + with_cleanups()
CELLS = list(with_ways(rotating_cells(EVERYTHING, 97, always=pairwise() + sample_of_cleanups())))


@pytest.fixture(scope="module")
def urls(tmp_path_factory):
    shared = f"shared://{tmp_path_factory.mktemp('contract')}"
    with three_servers(1) as servers, folkmoot.sync.open(shared) as keeps_the_server:
        keeps_the_server.wait_ready(30)
        yield {"shared": shared, "servers": servers.url, "memory": "memory://"}


@pytest.fixture(scope="module")
def launch():
    command = [sys.executable, "-m", "tests.contracts.grants.application"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(command, cwd=ROOT, text=True, **pipes) as process:
        assert process.stdout.readline() == "ready\n"  # its imports are not part of the first cell
        yield lambda **cell: print(json.dumps(cell), file=process.stdin, flush=True)


class Observer:
    """Follows a cell from outside its process, and plays the next waiter and the heir."""

    def __init__(self, cell, url, journal, stack):
        self.cell, self.url, self.journal, self.stack = cell, url, journal, stack
        self.name = uuid4().hex + {"slots": SLOT_SUFFIX, "shard": SHARD_SUFFIX}.get(cell.form, "")

    def open(self):
        return self.stack.enter_context(folkmoot.sync.open(self.url))

    def sees(self, *events, is_expected=True):
        timeout = 12 if is_expected else QUIET_S
        return drive(THREADS.until(lambda: self.journal.read().keys() & {*events}, timeout))

    def observe(self, expected):
        """The expectation decides only how long to wait for each event."""
        cell, journal = self.cell, self.journal
        assert self.sees("holding")
        if not cell.is_embedded:
            # The rival writes to the journal when its cluster closes, so the test must outlast it.
            self.stack.callback((rival := Threads()).join)
            resource = resource_of(self.open(), cell.kind, self.name)
            drive(next_waiter(rival, resource, cell.kind, journal))
            journal.note("waiting")
        assert self.sees("ended", "exited")
        is_told = expected.told and table.RULES[cell.ending].told and cell.ending != "interrupt"
        self.sees("told", "exited", is_expected=is_told)
        journal.note("finish")
        self.sees("write", "exited")
        self.sees("error", "exited", is_expected=expected.error or cell.form != "worker")
        turn = expected.next and self.next_turn(expected.next)
        events = journal.read()
        assert events.get("child") == (0 if cell.ending == "fork" else None)
        is_awaited = self.precedes("write", "offer", "ended", "exited")
        if expected.awaited is None:
            is_awaited = None
        error = None if cell.ending == "exit" else events.get("error")  # it races with the end
        write, cleanup = events.get("write"), events.get("cleanup")
        return Outcome("told" in events, is_awaited, write, error, turn, cleanup)

    def precedes(self, first, *others):
        return next(one for one in self.journal.read() if one in (first, *others)) == first

    def next_turn(self, expected):
        if self.sees("next", is_expected=expected not in (HEIR, LEASE, BLOCKED)):
            if (how := self.journal.read()["next"]) != "granted":
                return how
            return AFTER if self.precedes("write", "next") else AT_ONCE
        events = self.journal.read()
        if "offer" in events and self.name in (heir := self.open()).take_over(events["offer"]):
            self.inherit(heir)
            return (
                HEIR if self.sees("next") and self.precedes("heir", "next") else "before the heir"
            )
        if "lease" in events and self.open().revoke_lease(events["lease"]) and self.sees("next"):
            return LEASE
        return BLOCKED

    def inherit(self, heir):
        async def granted(_):
            self.journal.note("heir")

        kind = self.cell.kind
        resource = resource_of(heir, kind, self.name)
        if self.cell.form.startswith("mutex"):
            drive(THREADS.within(heir.mutex(self.name), granted))
        elif FORMS[self.cell.form][self.cell.way].methods.endswith("read"):
            drive(THREADS.within(resource.read(), granted))
        else:
            drive(compete(THREADS, resource, kind, granted))


@pytest.mark.slow
@pytest.mark.parametrize("cell", CELLS, ids=lambda cell: "-".join(map(str, cell)))
def test_cell(cell, urls, launch, tmp_path):
    expected, journal = table.expected(cell), Journal(tmp_path / "journal")
    url = urls.get(cell.url, str(tmp_path / "data"))
    overtaken_by = ["ended"] * (not expected.awaited) + ["next"] * (expected.next == AT_ONCE)
    with ExitStack() as stack:
        observer = Observer(cell, url, journal, stack)
        stack.callback(observer.sees, "exited")
        stack.callback(journal.note, "stop")
        launch(
            cell=cell,
            url=url,
            name=observer.name,
            journal=str(journal.path),
            overtaken_by=overtaken_by,
            has_rival=expected.next is not None,
        )
        found = observer.observe(expected)
        assert found == expected, f"{tuple(found)} after {[*journal.read()]}"
    assert journal.read()["exited"] == 0


def test_the_cells_cover_every_pair_every_way_and_every_row():
    everything = list(with_ways(EVERYTHING))
    assert set().union(*map(pairs, CELLS)) == set().union(*map(pairs, everything))
    ways = {(form, way) for form in FORMS for way in range(len(FORMS[form]))}
    assert {(cell.form, cell.way) for cell in CELLS} == ways
    for selection, _ in (*table.BY_FORM, *table.BY_URL):
        assert any(table.matches(cell, selection) for cell in everything), selection
    assert not [selection for selection, _ in table.BY_FORM if "url" in selection]


_HOLDS = re.compile(r"\b(G|Grants?|Guarded|Term|Task|Firing|Lease|Mutex|Campaign|Locks)\b")


def acquiring_methods(api):
    """Yield the methods that are named so, return a holder, or pass a grant to a function."""
    for kind in filter(inspect.isclass, (getattr(api, name) for name in api.__all__)):
        for name, method in inspect.getmembers(kind, inspect.isfunction):
            hints = method.__annotations__
            given = [
                hint for key, hint in hints.items() if key == "return" or "Callable" in str(hint)
            ]
            is_public = not name.startswith("_") or name.endswith("enter__")
            if is_public and (_HOLDS.search(str(given)) or name.startswith("acquire")):
                yield f"{kind.__name__}.{name.replace('aenter', 'enter')}"


def test_every_public_way_to_acquire_has_a_row():
    rows = {name for ways in FORMS.values() for way in ways for name in way.methods.split()}
    found = {*acquiring_methods(folkmoot), *acquiring_methods(folkmoot.sync)}
    found -= {"RateLimiter.acquire", "RateLimiter.acquire_nowait"}  # nothing is held
    found |= {"Cluster.exclusive", "Cluster.wait_any"}  # their signatures do not show it
    assert found == rows
