"""Background work under real servers, on a real PostgreSQL. `THOROUGH=1` runs the whole table."""

from itertools import combinations, product

import pytest
from sqlalchemy import NullPool, create_engine

from tests.support import databases
from tests.support.sampling import rotating_cells
from tests.testbeds.applications.deployment import UWSGI
from tests.testbeds.applications.hosted_run import HostedRun
from tests.testbeds.applications.hosts import EVENTS, HOSTS, ROWS, STORES, USES, WORK

SAMPLE = {
    ("uvicorn", "redeploy"),
    ("gunicorn-sync", "redeploy"),
    ("command", "database_restart"),
    ("script", "store_outage"),
}
SELECTED = rotating_cells(ROWS, 29, always=[row for row in ROWS if row[:2] in SAMPLE])


@pytest.fixture(scope="module")
def database():
    with databases.postgresql() as server:
        with create_engine(server.url, poolclass=NullPool).begin() as connection:
            connection.exec_driver_sql("CREATE TABLE hosted_receipt (id bigserial PRIMARY KEY)")
        yield server


@pytest.mark.every_run
@pytest.mark.timeout(240)
@pytest.mark.parametrize("row", SELECTED, ids="-".join)
def test_background_work_survives(row, database, tmp_path):
    if row.host.startswith("uwsgi") and not UWSGI.exists():
        pytest.skip("needs uWSGI: pip install -e '.[uwsgi]'")
    run = HostedRun(row, tmp_path, database)
    run.run()
    assert run.recovered_cells() == row.cells()
    assert run.interrupted_cells() == row.exempt_cells()


@pytest.mark.every_run
@pytest.mark.parametrize(
    ("cases", "axes"),
    [
        ([cell for row in ROWS for cell in row.cells()], (HOSTS, WORK, USES, EVENTS)),
        (ROWS, (HOSTS, EVENTS, STORES)),
    ],
    ids=["cells", "stores"],
)
def test_the_table_covers_every_pair(cases, axes):
    for a, b in combinations(range(len(axes)), 2):
        assert {(case[a], case[b]) for case in cases} == set(product(axes[a], axes[b]))


@pytest.mark.every_run
def test_only_hosts_that_ignore_the_guide_are_exempt():
    exempt = {row.host: len(row.exempt_cells()) for row in ROWS if row.exempt_cells()}
    assert exempt == {"script-no-handler": 10, "uvicorn-unwrapped": 10, "uwsgi-die-on-term": 10}


@pytest.mark.every_run
def test_the_sample_has_every_event_and_store():
    sample = [row for row in SELECTED if row[:2] in SAMPLE]
    assert len(sample) == len(SAMPLE)
    assert {row.event for row in sample} == set(EVENTS)
    assert {row.store for row in sample} == set(STORES)
