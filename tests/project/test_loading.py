"""What a client loads, and that it needs nothing more from its installation once it is running."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import folkmoot.sync

pytestmark = pytest.mark.slow

SCRIPT = """
import json, sys, attrs
built, define = [], attrs.define
attrs.define = lambda kind, **options: built.append(kind.__name__) or define(kind, **options)
import folkmoot.sync
with folkmoot.sync.open(sys.argv[1]) as cluster, cluster.lock("lock"):
    print(json.dumps([list(sys.modules), built]))
"""
NOT_IN_A_CLIENT = (
    *("cattrs", "click", "cryptography", "h11", "prometheus_client", "rich", "trio"),
    *(f"folkmoot.{name}" for name in ("admin", "cli", "history", "server", "settings")),
    *(f"folkmoot.core.{name}" for name in ("budget", "raft", "replica", "snapshot")),
    "folkmoot.core.state.multiplexer",
    *(f"folkmoot.core.state.{name}" for name in ("applying", "access.quotas", "sessions.table")),
    "folkmoot.core.state.resources",
    "folkmoot.transport.tcp",
)

ANALYSES = """
import contextlib, gc, json, folkmoot.sync
from folkmoot.core.state.contract.signature import Operation
from folkmoot.primitives import BUILTIN_MACHINES
def is_analyzed(operation):
    with contextlib.suppress(AttributeError):
        return Operation.parameters.__get__(operation) is not None
def count():
    operations = [one for one in gc.get_objects() if type(one) is Operation]
    found = {one.function for one in operations if is_analyzed(one)}
    return sum(one.__module__.startswith("folkmoot.primitives.") for one in found)
counts = [count()]
with folkmoot.sync.open("memory://") as cluster:
    cluster.wait_ready()
    counts.append(count())
    tables = [table for kind in BUILTIN_MACHINES for table in (kind.commands, kind.queries)]
    assert all(one.name for table in tables for one in table.values())
    print(json.dumps([[*counts, count()], max(map(len, tables))]))
"""

WORKER = """
import sys, folkmoot.sync
from folkmoot.primitives import BUILTIN_MACHINES
OPTIONS = {
    "barrier": {"parties": 1}, "double_barrier": {"parties": 1}, "latch": {"count": 1},
    "rate_limiter": {"rate": 1}, "schedule": {"every": 60},
}
with folkmoot.sync.open(sys.argv[1]) as cluster:
    cluster.wait_ready()
    cluster.counter_map("typed")  # only the first typed proxy imports cattrs, which takes 0.1 s
    print(folkmoot.__file__, flush=True)
    input()
    sys.path[:] = [one for one in sys.path if "site-packages" not in one]
    for name in (machine.type_name for machine in BUILTIN_MACHINES):
        proxy = getattr(cluster, name)(name, **OPTIONS.get(name, {}))
        getattr(proxy, "describe", str)()
    for proxy in cluster.queue("queue"), cluster.schedule("schedule", every=60):
        proxy.worker(repr).start().close()
    cluster.schedule("cron", cron="0 3 * * *").worker(repr).start().close()
    values = cluster.map("json", codec="json")
    with values.watch() as changes, cluster.mutex("mutex"), cluster.lock("a").hold() as held:
        with cluster.transaction() as transaction:
            transaction.do(values.set, "a", 1)
        for number in range(50):  # enough to take the direct path
            values.set("b", number, fence=held)
            assert values.get("b") == number
        assert next(changes).key == "a"
    with cluster.lease(5), values.cached() as view:
        assert view["a"] == 1
    with cluster.wait_any(cluster.lock("a"))[1]:
        assert cluster.exists("a") and cluster.resources() and str(cluster.explain("a"))
"""


@pytest.fixture
def url(tmp_path):
    with folkmoot.sync.open(url := f"shared://{tmp_path}/data") as cluster:
        cluster.wait_ready()
        yield url


def test_a_script_that_takes_a_lock_loads_no_server_and_builds_few_classes(url):
    modules, built = json.loads(subprocess.check_output([sys.executable, "-c", SCRIPT, url]))
    assert set(modules) & set(NOT_IN_A_CLIENT) == set()
    assert len(built) <= 35, built


def test_only_a_server_analyzes_the_built_in_machines():
    analyzed, wanted = json.loads(subprocess.check_output([sys.executable, "-c", ANALYSES]))
    assert analyzed[0] == 0
    assert analyzed[1] == analyzed[2] >= wanted


def test_a_running_worker_survives_the_deletion_of_its_installation(url, tmp_path):
    release = tmp_path / "release"
    shutil.copytree(Path(folkmoot.__file__).parent, release / "folkmoot")
    with subprocess.Popen(
        [sys.executable, "-P", "-c", WORKER, url],
        env={**os.environ, "PYTHONPATH": str(release)},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as worker:
        assert Path(worker.stdout.readline()).is_relative_to(release)
        shutil.rmtree(release)
        worker.communicate("\n")
    assert worker.returncode == 0
