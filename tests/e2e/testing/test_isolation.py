"""The `folkmoot_isolate` setting, in a pytest run of its own."""

import multiprocessing
import os

import pytest

from tests.support.processes import run_python

APP = """
import queue, folkmoot.sync
from apscheduler.schedulers.background import BackgroundScheduler
from folkmoot.integrations.apscheduler import only_one

def work(term):
    cluster.counter(f"{__name__}/terms").add(fence=term)
    term.lost.wait()

folkmoot.sync.open(require_url=True).counter("imports").add()
cluster = folkmoot.sync.open("shared://./real")
cluster.counter("imports").add()
job = cluster.election(__name__).campaign(on_elected=work).start()
job.wait_elected()
unstarted = cluster.election("unstarted").campaign()
received = queue.SimpleQueue()
handle = cluster.topic("news").on_message(lambda message: received.put(message.value))
scheduler = BackgroundScheduler()
scheduler.add_job(lambda: cluster.counter(f"{__name__}/runs").add(), "interval", seconds=0.05)
only_one(scheduler, cluster, f"{__name__}-scheduler")
"""
TESTS = """
import importlib, folkmoot, folkmoot.sync, pytest
import early

@pytest.mark.parametrize("name", ["early", "early", "late", "late", "early"])
def test_work_restarts(folkmoot_app_cluster, name):
    app, cluster = importlib.import_module(name), folkmoot_app_cluster
    assert cluster.counter(f"{name}/terms").wait_for(at_least=1, timeout=20).value == 1
    cluster.counter(f"{name}/runs").wait_for(at_least=1, timeout=20)
    cluster.topic("news").publish(name)
    assert app.received.get(timeout=20) == name
    assert app.job.is_leader and cluster.election("unstarted").leader() is None
    if name == "early":
        app.job.close(), app.handle.close()
    else:
        assert early.received.get(timeout=20) == name

@pytest.mark.parametrize("value", [1, 2])
def test_work_of_a_test_ends_with_it(folkmoot_app_cluster, value):
    early.cluster.election("own").campaign(value=value).wait_elected(timeout=20)
    assert folkmoot_app_cluster.election("own").describe().waiting == 0

def teardown_module():  # APScheduler logs an error for a run that starts as the process exits
    for name in "early", "late":
        importlib.import_module(name).scheduler.remove_all_jobs()

@pytest.mark.anyio
async def test_without_the_fixture():
    async with folkmoot.open("shared://./real") as cluster:
        assert await cluster.counter("imports").get() == 1
        await cluster.counter("early/runs").wait_for(at_least=2, timeout=20)
    async with folkmoot.open("./real") as cluster:
        assert await cluster.counter("imports").get() == 0

def test_private_cluster(folkmoot_cluster):
    assert folkmoot_cluster.counter("imports").get() == 0

def test_real_servers(folkmoot_servers):
    with folkmoot.sync.open() as cluster:
        cluster.wait_ready()
        assert cluster._async.client.core.connector.addresses.cluster.given[2]

@pytest.mark.folkmoot(seeds=1)
async def test_simulation(folkmoot_simulation):
    async with folkmoot.open() as cluster:
        assert await cluster.counter("imports").add() == 1
"""
FILES = {"early.py": APP, "late.py": APP, "conftest.py": "import early", "test_app.py": TESTS}

POOL_APP = """
import asyncio, folkmoot, folkmoot.sync
cluster = folkmoot.sync.open("shared://./real")
count = cluster.counter("count")

def add():
    return count.add()

def add_async(cluster):
    async def main():
        async with cluster:
            return await cluster.counter("count").add()
    return asyncio.run(main())

def add_at(url):
    return add_async(folkmoot.open(url))

def lock_at(url):
    with folkmoot.sync.open(url) as cluster:
        cluster.lock("l").acquire(timeout=10)
"""
POOL_TESTS = """
import copy, multiprocessing, folkmoot, pytest, app
from concurrent.futures import ProcessPoolExecutor

def new_pool():
    return ProcessPoolExecutor(1, multiprocessing.get_context(METHOD))

@pytest.fixture(scope="module")
def pool():
    with new_pool() as pool:
        yield pool

def test_pool_that_starts_with_the_fixture(pool, folkmoot_app_cluster):
    assert pool.submit(app.count.add).result() == 1
    assert pool.submit(app.add).result() == 2
    assert folkmoot_app_cluster.counter("count").get() == 2

def test_pool_of_an_earlier_test(pool, folkmoot_app_cluster):
    assert pool.submit(app.count.add).result() == 1
    assert pool.submit(app.add_async, folkmoot.open("shared://./real")).result() == 2
    assert pool.submit(copy.copy, app.count).result().add() == 3
    assert copy.deepcopy(app.count).add() == 4
    assert folkmoot_app_cluster.counter("count").get() == 4

def test_a_worker_s_own_cluster_does_not_wait_for_an_earlier_server(pool, folkmoot_app_cluster):
    with pytest.raises(folkmoot.Unavailable, match="as an argument"):
        pool.submit(app.lock_at, "shared://./real").result()

def test_without_the_fixture(pool):
    assert pool.submit(app.count.add).result() == 1
    with new_pool() as fresh:
        assert fresh.submit(app.add).result() == 2
        assert fresh.submit(app.add_at, "memory://").result() == 1
        if METHOD != "fork":
            with pytest.raises(folkmoot.UsageError, match="folkmoot_app_cluster"):
                fresh.submit(app.add_at, "shared://./real/other").result()
    assert app.count.get() == 2
"""

FORK_TESTS = """
import multiprocessing, folkmoot.sync, pytest
from concurrent.futures import ProcessPoolExecutor

used, unused = folkmoot.sync.open().start(), folkmoot.sync.open()
CLUSTERS = {
    "used": lambda: used,
    "unused": lambda: unused,
    "opened by the child": lambda: folkmoot.sync.open("shared://./real"),
}

def add(name):
    return CLUSTERS[name]().counter("c").add()

def in_child(*call, method="fork"):
    with ProcessPoolExecutor(1, multiprocessing.get_context(method)) as pool:
        return pool.submit(*call).result()

@pytest.mark.parametrize("name", CLUSTERS)
@pytest.mark.parametrize("fixture", ["folkmoot_app_cluster", "tmp_path"])
def test_shared(request, name, fixture):
    request.getfixturevalue(fixture)
    assert [in_child(in_child, add, name), in_child(add, name), add(name)] == [1, 2, 3]
    assert in_child(CLUSTERS[name]().counter("c").add) == 4

def test_each_cluster_in_memory_is_separate(folkmoot_cluster):
    counter = folkmoot_cluster.counter("c")
    assert [counter.add(), in_child(counter.add, method="spawn")] == [1, 2]
"""


def run_pytest(directory, settings, files=FILES):
    for name, text in {**files, "pytest.ini": f"[pytest]\n{settings}"}.items():
        (directory / name).write_text(text)
    plugins = "-p", "folkmoot.testing.plugin", "-p", "anyio.pytest_plugin"
    env = {**os.environ, "FOLKMOOT_URL": "shared://./real", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    words = ["-m", "pytest", "-xq", "-Werror::RuntimeWarning", *plugins]
    return run_python(*words, cwd=directory, env=env, timeout=55)


def test_an_unchanged_application_is_isolated(tmp_path):
    result = run_pytest(tmp_path, "folkmoot_isolate = true")
    assert result.returncode == 0, result.stdout + result.stderr
    assert "Traceback" not in result.stderr
    assert not (tmp_path / "real").exists()


@pytest.mark.rotating
def test_forks_share_their_parent_s_servers(tmp_path):
    result = run_pytest(tmp_path, "folkmoot_isolate = true", {"test_app.py": FORK_TESTS})
    assert result.returncode == 0, result.stdout + result.stderr
    assert not (tmp_path / "real").exists()


def test_a_required_url_names_the_setting(tmp_path):
    assert "folkmoot_isolate = true" in run_pytest(tmp_path, "").stderr


@pytest.mark.parametrize("method", multiprocessing.get_all_start_methods())
@pytest.mark.rotating
def test_pools_are_isolated_and_any_cluster_name_is_accepted(tmp_path, monkeypatch, method):
    monkeypatch.setenv("FOLKMOOT_CLIENT_CLUSTER", "orders")
    files = {"app.py": POOL_APP, "test_app.py": f"METHOD = {method!r}{POOL_TESTS}"}
    result = run_pytest(tmp_path, "folkmoot_isolate = true", files)
    assert result.returncode == 0, result.stdout + result.stderr
    assert not (tmp_path / "real").exists()
