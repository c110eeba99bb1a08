"""Operators learn which stalled process keeps what others wait for, and how to free it."""

import json
import signal
import sys
import time

import pytest

from tests.support.polling import wait_until
from tests.support.shared import can_lock

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")]

TIMEOUT_S = 1
PROGRAM = f"""
import folkmoot.sync, sys, threading
config = folkmoot.ClientConfig(session_timeout_s={TIMEOUT_S})
cluster = folkmoot.sync.open(config=config, name="shop")

def work(*_):
    print(cluster._async.client.session_id, flush=True)
    sys.stdin.readline()
"""
LOCK = "with cluster.lock('held').hold(): work()"
HOLDERS = {
    "lock 'held'": LOCK,
    "semaphore 'held'": "with cluster.semaphore('held').hold(): work()",
    "election 'held'": "with cluster.election('held').lead(): work()",
    "a job of queue 'held'": "q = cluster.queue('held'); q.put(1); q.worker(work).wait()",
    "a cursor of topic 'held'": "with cluster.topic('held').cursor('billing'): work()",
    "a computation in map 'held'": "cluster.map('held').get_or_compute('key', work)",
    "schedule 'held'": "cluster.schedule('held', '* * * * * *').run(work)",
}


def start_holder(shared, statement):
    child = shared.start("-c", PROGRAM + statement)
    return child, int(child.stdout.readline())


def stop(child):
    child.send_signal(signal.SIGSTOP)
    time.sleep(1.5 * TIMEOUT_S)


@pytest.mark.parametrize("held", HOLDERS)
def test_check_and_doctor_report_a_silent_holder(shared, held):
    holder, session = start_holder(shared, HOLDERS[held])
    stop(holder)  # it is the only client, so log time stands still
    code, output = shared.cli("check")
    assert code == 1
    assert f"session {session} of shop has been silent for" in output
    assert f"and holds {held}" in output
    findings = shared.cli("doctor", "--json")[1]
    [advice] = [one["advice"] for one in json.loads(findings) if held in one["text"]]
    assert f"Kill process {holder.pid}," in advice
    assert 'session_lifetime="heartbeat"' in advice
    assert ("ttl=" in advice) == all(one not in held for one in ("election", "cursor", " map "))
    assert ("Deleting a key ends its computation" in advice) == (" map " in held)


def test_a_silent_party_of_a_double_barrier_is_reported(shared):
    stop(start_holder(shared, "with cluster.double_barrier('held', parties=1): work()")[0])
    assert "holds a place in double barrier 'held'" in shared.cli("check")[1]


def test_a_running_holder_or_a_silent_bystander_is_not_reported(shared):
    holder, _ = start_holder(shared, LOCK)
    stop(start_holder(shared, "cluster.set('online').add('a', owned=True); work()")[0])
    assert "silent" not in shared.cli("check")[1]
    stop(holder)
    assert "silent" in shared.cli("check")[1]
    holder.send_signal(signal.SIGCONT)
    wait_until(lambda: "silent" not in shared.cli("check")[1])


def test_a_bug_report_omits_silent_holders(shared, tmp_path):
    stop(start_holder(shared, LOCK.replace("held", "customer/17"))[0])
    assert shared.cli("debug", tmp_path / "report.json")[0] == 0
    assert "customer/17" not in (tmp_path / "report.json").read_text()


@pytest.mark.parametrize("is_stopped", [True, False], ids=["stopped process", "hung thread"])
def test_session_end_fails_if_the_grants_stay(shared, is_stopped):
    holder, session = start_holder(shared, LOCK)
    if is_stopped:
        stop(holder)
    for expected in 80, 1:  # only the first attempt changes anything
        code, output = shared.cli("session", "end", session)
        assert code == expected
        assert f"still holds lock 'held' (kill process {holder.pid}," in output
    assert f"session {session} of shop has ended, but" in shared.cli("check")[1]
    with shared.open() as cluster:
        assert not can_lock(cluster, 0)
        holder.kill()
        assert can_lock(cluster)
        assert "shop" not in shared.cli("check")[1]


def test_session_end_returns_once_a_command_has_been_terminated(shared):
    script = "trap 'sleep 1; exit' TERM; echo started; while :; do sleep 0.1; done"
    job = shared.start("-m", "folkmoot", "lock", "held", "--", "sh", "-c", script)
    assert job.stdout.readline() == "started\n"
    with shared.open() as cluster:
        session = cluster.lock("held").describe().holder.session
        assert shared.cli("session", "end", session)[0] == 0
        assert can_lock(cluster, 0)
    assert job.wait(20) == 79
