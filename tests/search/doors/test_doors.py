"""Every way in gives the same answers, and the search notices one that does not."""

import shutil

import pytest

from folkmoot.cli.contents.map_adapters import StoredAsMap
from tests.search.doors.model import generate
from tests.search.doors.search import open_doors
from tests.search.steps import Search
from tests.support.sampling import scaled

pytestmark = [
    pytest.mark.every_run,
    pytest.mark.skipif(not shutil.which("bash"), reason="needs bash"),
]


@pytest.fixture(scope="module")
def doors():
    with open_doors() as opened:
        yield opened


@pytest.mark.parametrize("first", range(0, scaled(10, 300), 10))
def test_every_way_in_gives_the_same_answers(doors, first):
    search = Search(generate, doors.run, range(first, first + 10))
    assert not search.failed, search.report()


def test_a_planted_bug_is_found_and_shrunk(doors, monkeypatch):
    async def set_without_ttl(self, key, data, flags):
        condition = {} if flags.if_version is None else {"if_version": flags.if_version}
        return await self._map.set(key, data, **condition)

    monkeypatch.setattr(StoredAsMap, "set", set_without_ttl)
    search = Search(generate, doors.run, range(50), stops_early=True)
    [kind] = search.failed
    assert len(search.shrunk(kind)[1]) <= 3
