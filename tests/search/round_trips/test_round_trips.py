"""Data arrives as the manual promises, and the search notices when it does not."""

from functools import partial

import attrs
import pytest

from folkmoot.cli.contents.transfer.export_format import Section
from tests.search.round_trips.contents import KINDS
from tests.search.round_trips.journeys import JOURNEYS, generate, run
from tests.search.steps import Search
from tests.support.sampling import scaled

pytestmark = pytest.mark.every_run


@pytest.mark.parametrize("seed", range(scaled(1, 20)))
def test_random_contents_survive_every_journey(seed):
    search = Search(partial(generate, kinds=KINDS, count=len(JOURNEYS)), run, [seed])
    assert not search.failed, search.report()


def test_a_planted_bug_is_found_and_shrunk(monkeypatch):
    to_record = Section.to_record

    def without_expiry(self, entry):
        return to_record(self, attrs.evolve(entry, ttl=None, expires_at=None))

    monkeypatch.setattr(Section, "to_record", without_expiry)
    copies = partial(generate, kinds=["value"], journeys=["copy"], count=1)
    search = Search(copies, run, range(20), stops_early=True)
    _, steps, _ = search.shrunk("copy: the value differs")
    assert steps[1:] == ["copy"]
