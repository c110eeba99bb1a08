"""The programs of docs/recipes.md keep their promises in several processes, under faults.

A fault strikes while the victim waits at the gate, in the middle of its work.
`tests/project/docs/test_recipe_traps.py` checks the trap that each recipe avoids.
"""

import os
import signal
from contextlib import ExitStack

import pytest

from folkmoot.testing import three_servers
from tests.e2e.recipes.rig import FAULTS, LONG_SESSION_S, SESSION_VARIABLE, Rig
from tests.support import recipes
from tests.support.polling import TIMEOUT_S, wait_until
from tests.support.recipes import is_drained
from tests.support.shared import Shared

pytestmark = [
    pytest.mark.rotating,
    pytest.mark.parametrize("fault", FAULTS),
    pytest.mark.parametrize("store", ["shared", "three_servers"]),
]


@pytest.fixture(scope="module")
def servers():
    with three_servers() as running:
        yield running


@pytest.fixture
def rig(store, fault, tmp_path, request, monkeypatch):
    monkeypatch.setenv(SESSION_VARIABLE, str(LONG_SESSION_S))
    with ExitStack() as stack:
        if store == "shared":
            shared = Shared(tmp_path / "data")
            stack.callback(wait_until, lambda: not shared.layout.has_server())
            url = shared.url

            def restart():
                os.kill(killed := shared.server_pid, signal.SIGKILL)
                wait_until(lambda: shared.server_pid != killed)
        else:
            servers = request.getfixturevalue("servers")
            servers.clean()
            url = servers.url

            def restart():
                servers.kill_leader()
                servers.restart()

        yield stack.enter_context(Rig(tmp_path, url, restart, fault))


def test_wait_for_a_result(rig):
    recipe, journal = rig.load(recipes.PATTERN), rig.journal  # any recipe provides a cluster
    jobs = recipe.cluster.queue("renders")
    job_id = jobs.put("scene", keep_result=600)
    [waiter] = rig.start("result_waiter", job_id)
    rig.start_victim("value_worker")
    wait_until(lambda: journal.values("start"))
    [other] = rig.start("value_worker")
    with rig.inject_fault():
        rig.open_gate()
        rig.join(waiter)
    rig.stop_all()
    finisher = other if rig.ends_session else rig.victim
    assert journal.values("got") == [finisher.pid]
    assert jobs.result(job_id, timeout=0) == finisher.pid
    assert is_drained(jobs)


def test_process_jobs_in_batches(rig):
    recipe, journal = rig.load(recipes.BATCHES), rig.journal
    for number in range(25):
        recipe.jobs.put(number)
    rig.start_victim("batch_worker", 0.1)
    assert wait_until(lambda: journal.values("start")) == [list(range(10))]
    rig.start("batch_worker")
    with rig.inject_fault():
        if rig.fault == "SIGTERM":
            rig.victim.wait(TIMEOUT_S)  # its batch outlasts the grace period
        rig.open_gate()
        wait_until(lambda: is_drained(recipe.jobs))
    rig.stop_all()
    done = [number for batch in journal.values("done") for number in batch]
    assert sorted(done) == list(range(25))


def test_compute_a_missing_value_once(rig):
    recipe, journal = rig.load(recipes.PATTERN), rig.journal  # any recipe provides a cluster
    rig.start_victim("cache_reader", "key")
    wait_until(lambda: journal.values("start"))
    others = rig.start("cache_reader", "key", count=2)
    wait_until(lambda: len(journal.values("ready")) == 3)
    with rig.inject_fault():
        rig.open_gate()
        rig.join(*others)
    rig.join(*rig.processes)
    stored = recipe.cluster.map("computed").get("key")
    # A caller that was overtaken while it was stopped gets its own result, which is not stored.
    of_victim = {"restart": [stored], "SIGSTOP": [rig.victim.pid]}.get(rig.fault, [])
    assert journal.values("got") == [stored, stored, *of_victim]
    assert len(journal.values("start")) == (1 if rig.fault == "restart" else 2)


def test_subscribe_by_pattern(rig):
    recipe, journal = rig.load(recipes.PATTERN), rig.journal

    def publish(numbers):
        for number in numbers:
            recipe.publish(f"order.{number}.{'paid' if number % 2 else 'new'}", number)

    rig.start_victim("subscriber", "order.*.paid")
    rig.start("subscriber", "order.*.paid")
    publish(range(10))
    with rig.inject_fault():
        if rig.fault != "restart":
            wait_until(lambda: len(recipe.events.subscribers()) == 1)
        publish(range(10, 20))
    wait_until(lambda: all(19 in journal.values("got", one) for one in rig.processes))
    for process in rig.processes:
        assert journal.values("got", process) == list(range(1, 20, 2))
    rig.stop_all()
