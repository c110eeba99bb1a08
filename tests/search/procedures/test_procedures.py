"""One short sequence for each run. `make search NAME=procedures` runs more and longer ones."""

import pytest

from tests.search.procedures.sequence import OPENINGS, run
from tests.support.sampling import rotating_cells


@pytest.mark.every_run
@pytest.mark.timeout(300)
@pytest.mark.parametrize("seed", rotating_cells([*range(len(OPENINGS))], len(OPENINGS)))
def test_every_procedure_ends_in_a_cluster_that_restarts(seed, tmp_path):
    name, _ = OPENINGS[seed]
    assert run(seed, 2, tmp_path)[name]
