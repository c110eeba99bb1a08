"""A thread that its own program stops can still save its work under the grant."""

import subprocess
import sys
import threading

import pytest

import folkmoot.sync
from folkmoot import LockLost


def test_a_closed_campaign_lets_its_job_save_a_checkpoint():
    with folkmoot.sync.open("memory://") as cluster:
        started = threading.Event()

        def job(term):
            started.set()
            term.lost.wait()
            cluster.map("m").set("k", "final", fence=term)

        with cluster.election("e").campaign(on_elected=job):
            assert started.wait(10)
        assert cluster.map("m").get("k") == "final"


@pytest.mark.parametrize("waits_in", ["lost", "a call"])
def test_closing_the_cluster_lets_a_holder_save_a_checkpoint(tmp_path, waits_in):
    cluster, started = folkmoot.sync.open(tmp_path), threading.Event()

    def work():
        with pytest.raises(LockLost), cluster.lock("outer"), cluster.lock("x") as held:  # noqa: PT012
            started.set()
            try:
                held.lost.wait() if waits_in == "lost" else cluster.queue("q").get()
            finally:
                cluster.map("m").set("k", "final", fence=held)

    worker = threading.Thread(target=work)
    worker.start()
    assert started.wait(10)
    cluster.close()
    worker.join()
    with folkmoot.sync.open(tmp_path) as again:
        assert again.map("m").get("k") == "final"


def test_an_evicted_holder_still_cannot_write(cluster):
    def work():
        with cluster.lock("x") as held:
            threading.Thread(target=cluster.lock("x").break_lock).start()
            held.lost.wait()
            cluster.map("m").set("k", "late")

    with pytest.raises(LockLost):
        work()
    assert cluster.map("m").get("k") is None


EXITING = """
import sys, threading, time, folkmoot.sync
cluster, started = folkmoot.sync.open("memory://"), threading.Event()
def job(term):
    started.set()
    if sys.argv[1] == "blocked":
        cluster.queue("empty").get()
    time.sleep(1.3)
    term.check()
    print("step")
def demote(term):
    time.sleep(2.2 if sys.argv[1] == "blocked" else 0)
    cluster.map("m").set("k", "final", fence=term)
    print("demoted")
cluster.election("e").campaign(on_elected=job, on_lost=demote).start()
started.wait()
while sys.argv[1] == "blocked" and not cluster.queue("empty").describe().waiting:
    pass
"""


@pytest.mark.slow
@pytest.mark.parametrize(("job", "output"), [("busy", "step demoted"), ("blocked", "demoted")])
def test_the_exit_gives_a_campaign_with_on_lost_time_although_its_job_is_unaware(job, output):
    found = subprocess.check_output([sys.executable, "-c", EXITING, job], text=True, timeout=50)
    assert found.split() == output.split()
