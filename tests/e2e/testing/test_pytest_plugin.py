"""The pytest plugin in projects that know nothing of ours, with each plugin for async tests."""

import os
from pathlib import Path

import pytest

from tests import ROOT
from tests.support.processes import run_python

FIXTURES = """
import pytest, folkmoot, folkmoot.sync

async def use(cluster):
    assert await cluster.counter("n").add(1) == 1, "empty for each test"

@pytest.mark.anyio
async def test_anyio(folkmoot_cluster):
    await use(folkmoot_cluster)

@pytest.mark.asyncio
async def test_asyncio(folkmoot_cluster):
    await use(folkmoot_cluster)

def test_threads(folkmoot_cluster):
    assert folkmoot_cluster.counter("n").add(1) == 1

@pytest.fixture
async def mine():  # what everybody writes first
    async with folkmoot.open("memory://") as cluster:
        yield cluster

@pytest.mark.asyncio
async def test_a_fixture_of_ones_own(mine):
    await use(mine)

@pytest.mark.parametrize("again", [1, 2])
def test_servers(folkmoot_servers, again):
    with folkmoot.sync.open() as cluster:
        assert cluster.counter("n").add(1) == 1
        folkmoot_servers.kill_leader()
        assert cluster.counter("n").add(1) == 2

@pytest.fixture
def limit():
    return 3

@pytest.mark.folkmoot(seeds=5, first=7)
async def test_simulated(folkmoot_simulation, limit):
    print("seed", folkmoot_simulation.seed)
    async def work():
        async with folkmoot.open() as cluster:
            await cluster.counter("n").add(1)
    await folkmoot_simulation.start(work)
    assert folkmoot_simulation.seed != 9 or limit != 3
"""


def run(directory: Path, *arguments: str, tests: str = FIXTURES) -> str:
    (directory / "test_it.py").write_text(tests)
    (directory / "pytest.ini").write_text(
        "[pytest]\nasyncio_mode = auto\nasyncio_default_fixture_loop_scope = function\n"
        "filterwarnings = error\naddopts = --strict-markers -p no:schemathesis\n"
    )
    environment = {name: os.environ[name] for name in ("PATH", "HOME") if name in os.environ}
    environment["PYTHONPATH"] = str(ROOT)  # installed may be another clone
    done = run_python(
        "-m", "pytest", "-q", "-p", "no:cacheprovider", *arguments, cwd=directory, env=environment
    )
    return done.stdout + done.stderr


def test_the_fixtures_work_with_every_plugin(tmp_path: Path) -> None:
    output = run(tmp_path, "-k", "not simulated")
    assert "7 passed" in output or "8 passed" in output, output
    assert "failed" not in output, output


SERVERS = """
import pytest

@pytest.mark.anyio
async def test_it(folkmoot_servers):
    assert folkmoot_servers.kill_leader() != folkmoot_servers.kill_leader()
    folkmoot_servers.restart()
    folkmoot_servers.clean()
"""


@pytest.mark.rotating
def test_servers_are_killed_from_any_event_loop_and_one_after_the_other(tmp_path: Path) -> None:
    """Reproduces a RuntimeError on trio, and a second kill that complained of the first."""
    output = run(tmp_path, "-o", "asyncio_mode=strict", tests=SERVERS)
    assert "2 passed" in output, output


WRONG = """
import pytest

@pytest.mark.folkmoot(seed=3)
async def test_a_slip(folkmoot_simulation): ...

@pytest.mark.folkmoot(seeds=0)
async def test_nothing(folkmoot_simulation): ...

def test_no_coroutine(folkmoot_simulation): ...

def test_two_clusters(folkmoot_cluster, folkmoot_app_cluster): ...

@pytest.mark.folkmoot(2)
async def test_two(folkmoot_simulation): ...
"""


def test_a_simulated_test_that_would_test_nothing_fails(tmp_path: Path) -> None:
    output = run(tmp_path, tests=WRONG)
    assert "unexpected keyword argument 'seed'" in output, output
    assert "(seeds=0) would test nothing" in output
    assert "has to be `async def`" in output
    assert "including folkmoot_cluster: use only one" in output
    assert "1 passed" in output


@pytest.mark.rotating
def test_a_seed_that_fails_is_named_and_run_again(tmp_path: Path) -> None:
    output = run(tmp_path, "-k", "simulated")
    assert "seed 9\n" in output, output
    assert "seed 8\n" not in output, "of those that pass nothing is shown"
    assert "pytest 'test_it.py::test_simulated' --folkmoot-seed=9" in output
    assert "1 failed" in run(tmp_path, "-k", "simulated", "--folkmoot-seed=9")
    assert "1 passed" in run(tmp_path, "-k", "simulated", "--folkmoot-seed=10")


PREPARED = """
import pytest, pytest_asyncio

async def prepare(folkmoot_cluster):
    await folkmoot_cluster.map("flags").set("beta", True)
    return folkmoot_cluster.map("flags")

async def prepare_and_clean_up(folkmoot_cluster):
    await folkmoot_cluster.map("flags").set("beta", True)
    yield folkmoot_cluster.map("flags")
    assert await folkmoot_cluster.map("flags").get("beta")

if MARK == "anyio":
    flags, others = pytest.fixture(prepare), pytest.fixture(prepare_and_clean_up)
else:
    flags, others = pytest_asyncio.fixture(prepare), pytest_asyncio.fixture(prepare_and_clean_up)

pytestmark = getattr(pytest.mark, MARK)

async def test_one(flags):
    assert await flags.get("beta")

async def test_the_other(others):
    assert await others.get("beta")

async def test_both(flags, others, folkmoot_cluster):
    assert await folkmoot_cluster.map("flags").get("beta")

async def test_both_in_another_order(others, flags):
    assert await others.get("beta")
"""


@pytest.mark.parametrize("mark", ["anyio", "asyncio"])
@pytest.mark.rotating
def test_fixtures_of_the_project_prepare_the_cluster(tmp_path: Path, mark: str) -> None:
    """Reproduces a fixture that was told that the client does not run yet."""
    output = run(tmp_path, "-o", "asyncio_mode=strict", tests=f"MARK = {mark!r}\n{PREPARED}")
    assert "4 passed" in output or "8 passed" in output, output  # anyio: on trio as well
