"""`folkmoot_app_cluster` with the manual's applications, and with clusters that outlive a test."""

import re
import sys
import warnings
from types import ModuleType

import anyio
import pytest

import folkmoot
import folkmoot.sync
from folkmoot.testing.redirection import redirect_to_new_server
from tests import ROOT

DOCS = ROOT / "docs"
URL = "folkmoot://127.0.0.1:1"
twice = pytest.mark.parametrize("repetition", [1, 2])
pytestmark = pytest.mark.filterwarnings("ignore:Using `httpx` with `starlette.testclient`")


def blocks(page, heading):
    section = (DOCS / page).read_text("utf-8").split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return re.findall(r"```python\n(.*?)```", section, re.S)


def load(name, source):
    module = ModuleType(name)
    exec(source, vars(module))
    return module


@pytest.fixture(scope="module")
def manual():
    """The manual's tests, each with its application, imported once before any test starts."""
    tests = blocks("guide/testing.md", "Test a web application")
    modules = {}
    for heading, source in zip(["Flask", "FastAPI and Starlette"], tests, strict=True):
        application = blocks("guide/web.md", heading)[0]
        assert "shared://./data" in application
        with pytest.MonkeyPatch.context() as patch:
            app = load("app", application.replace("shared://./data", URL))
            patch.setitem(sys.modules, "app", app)
            modules[heading.split()[0]] = load("test_app", source)
    return modules


@pytest.fixture
def client(manual):
    """Does not depend on `folkmoot_app_cluster`, and comes first among the test's arguments."""
    with manual["FastAPI"].TestClient(manual["FastAPI"].app) as client:
        yield client


@pytest.mark.heavy
@twice
def test_fastapi(manual, client, folkmoot_app_cluster, repetition):
    manual["FastAPI"].test_charges_once(client, folkmoot_app_cluster)


@twice
def test_flask(manual, folkmoot_app_cluster, repetition):
    client = manual["Flask"].app.test_client()
    assert client.post("/invoices/1/charge").json == {"charged": True}
    assert folkmoot_app_cluster.map("receipts").get("1") == "paid"
    manual["Flask"].test_skips_a_paid_invoice(folkmoot_app_cluster)


@pytest.fixture
async def prepared(folkmoot_app_cluster):
    await folkmoot_app_cluster.counter("n").add(10)


@pytest.mark.real_time
async def test_an_async_test_shares_it_with_a_fixture_and_the_code(prepared, folkmoot_app_cluster):
    async with folkmoot.open(URL) as cluster:
        assert await cluster.counter("n").add(1, timeout=5) == 11
    assert await folkmoot_app_cluster.counter("n").get() == 11


def test_no_url_or_credential_is_used(folkmoot_app_cluster, tmp_path):
    for url in ("memory://", tmp_path / "data", f"shared://{tmp_path}/shared"):
        with folkmoot.sync.open(url) as cluster:
            cluster.counter("n").add(1, timeout=5)
    with folkmoot.sync.open(
        "folkmoots://127.0.0.1:1", tls=tmp_path, token="shop:secret"
    ) as cluster:
        assert cluster.counter("n").add(1, timeout=5) == 4
    assert not list(tmp_path.iterdir())


def test_a_running_sync_cluster_and_its_view_move_and_return():
    with folkmoot.sync.open("memory://") as cluster:
        flags = cluster.map("flags")
        flags.set("original", 0)
        view = flags.cached()
        assert dict(view) == {"original": 0}
        for number in range(2):
            with redirect_to_new_server(()):
                assert dict(view) == {}
                flags.set("test", number)
                view.wait_for()
                assert dict(view) == {"test": number}
                cluster.close()  # as a shutdown hook would
        assert dict(view) == {"original": 0}
        assert flags.get("original") == 0


def test_a_sync_cluster_that_one_test_opened_serves_the_next():
    with redirect_to_new_server(()):
        counter = folkmoot.sync.open(URL).counter("n")
        assert counter.add(1, timeout=5) == 1
    with redirect_to_new_server(()):
        assert counter.add(1, timeout=5) == 1


def test_a_global_async_cluster_starts_in_each_test():
    cluster = folkmoot.open(URL)

    async def lifespan():
        async with cluster:
            return await cluster.counter("n").add(1, timeout=5)

    for _ in range(2):
        with redirect_to_new_server(()):
            assert anyio.run(lifespan) == 1


def test_a_cluster_that_failed_to_start_is_not_reported(tmp_path):
    with folkmoot.sync.open(tmp_path):
        second = folkmoot.open(tmp_path)
        with pytest.raises(folkmoot.FolkmootError, match="is held by"):
            anyio.run(second.start)
    with warnings.catch_warnings(record=True) as caught, redirect_to_new_server(()):
        assert not caught


def test_an_async_cluster_that_already_runs_is_reported():
    with (
        anyio.from_thread.start_blocking_portal() as portal,
        portal.wrap_async_context_manager(folkmoot.open("memory://")),
        pytest.warns(RuntimeWarning, match="in memory.* was started before this test"),
        redirect_to_new_server(()),
    ):
        pass


def test_a_mutex_left_held_is_free_in_the_next_test():
    mutex = folkmoot.sync.open(URL).mutex("left")
    for _ in range(2):
        with redirect_to_new_server(()):
            assert mutex.acquire(blocking=False)
