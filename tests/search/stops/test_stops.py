"""Random bodies obey the rules of stopping, and the search notices a stop that does not."""

import pytest

from folkmoot.primitives.grants.guard import TaskGuard
from folkmoot.runtime.cancellation import anyio_scopes, block_scope
from folkmoot.runtime.cancellation.block_scope import BlockScope
from tests.search.stops.bodies import Statement, block
from tests.search.stops.rules import Fault
from tests.search.stops.running import Case
from tests.search.stops.search import Search, judge, shrink, simulated
from tests.support.sampling import scaled

pytestmark = pytest.mark.every_run

SLEEP = (Statement("sleep", 4),)
CLEANS_UP = block("finally", SLEEP, SLEEP)
SHIELDED_PARENT = block("anyio_group", SLEEP, block("shield", SLEEP * 2))
BUGS = {
    Fault.ACKNOWLEDGED: (SHIELDED_PARENT, block_scope, "was_reached", lambda _: False),
    Fault.LATE_CHILD: (SHIELDED_PARENT, anyio_scopes, "children", lambda *_: []),
    Fault.OVERLAPS: (block("on_change", CLEANS_UP, SLEEP), TaskGuard, "claims_around", list),
    Fault.INTERRUPTED: (CLEANS_UP, BlockScope, "stop", lambda self, _: self.cancel()),
    Fault.SHIELD_BROKEN: (block("shield", SLEEP), anyio_scopes, "reaches", lambda *_: True),
}


@pytest.mark.parametrize("first", range(0, scaled(250, 2500), 250))
def test_random_bodies_obey_the_rules(first):
    search = Search(range(first, first + 250))
    print(search.report())
    assert search.stopped > 150
    assert not search.failed


@pytest.mark.parametrize("fault", BUGS)
def test_a_planted_bug_is_found_and_shrunk(fault, monkeypatch):
    body, *replacement = BUGS[fault]
    case = Case((Statement("call"), *body), "job", (("grace", 1, 0),))
    assert all(explanation for _, explanation in simulated(judge, case))
    monkeypatch.setattr(*replacement)
    assert (fault, "") in simulated(judge, case)
    assert len(simulated(shrink, case, fault).body) == 1
