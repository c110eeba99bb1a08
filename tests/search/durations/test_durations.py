"""Random durations end on time, and the search notices one that does not."""

import pytest

from folkmoot.core.replica import session_expiry
from tests.search.durations import kinds, timeline
from tests.search.steps import Search
from tests.support.sampling import scaled

pytestmark = pytest.mark.every_run


@pytest.mark.parametrize("first", range(0, scaled(4, 200), 4))
def test_random_durations_end_on_time(first):
    search = Search(timeline.generate, timeline.run, range(first, first + 4))
    assert not search.failed, search.report()
    assert search.counts["leader changes and restarts"]


def search_in(*steps):
    return Search(lambda _: ({"seed": 0, "servers": 1}, [*steps]), timeline.run, [0])


@pytest.mark.parametrize("kind", kinds.KINDS)
def test_a_restart_keeps_the_time_without_clients(kind):
    search = search_in(("start", kind, 40), ("quiet", 26), ("kill", 1))
    assert not search.failed, search.report()
    assert search.counts[f"{kind}: seen running"] == search.counts[f"{kind}: seen ended"] == 1


def test_lost_time_is_found_and_shrunk(monkeypatch):
    monkeypatch.setattr(session_expiry, "TICK_GAP_MAX_MS", 3600_000)
    start, quiet, kill = ("start", "map_ttl", 30), ("quiet", 20), ("kill", 1)
    search = search_in(start, ("look",), quiet, kill, ("look",))
    assert search.shrunk("a duration ended late")[1] == [start, quiet, kill]


def test_an_early_end_is_found(monkeypatch):
    async def shortened(cluster, name, seconds):
        return await kinds.map_ttl(cluster, name, seconds - 1)

    monkeypatch.setitem(kinds.KINDS, "map_ttl", shortened)
    assert [*search_in(("start", "map_ttl", 8)).failed] == ["a duration ended early"]
