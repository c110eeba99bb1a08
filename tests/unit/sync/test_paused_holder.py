"""A holder learns of an expired session before the event loop has processed the expiry."""

import threading

import pytest

import folkmoot
import folkmoot.sync
from folkmoot.sync.runtime import thread


def obtain_job(cluster):
    cluster.queue("q").put(1)
    return cluster.queue("q").obtain()


KINDS = {
    "lock": lambda cluster: cluster.lock("l").acquire(),
    "reader": lambda cluster: cluster.read_write_lock("l").acquire_read(),
    "semaphore": lambda cluster: cluster.semaphore("s", permits=2).acquire(),
    "term": lambda cluster: cluster.election("e").acquire(),
    "job": obtain_job,
}


def check_fails(grant):
    try:
        grant.check()
    except folkmoot.GrantLost:
        return True
    return False


PROBES = {
    "check": check_fails,
    "held": lambda grant: not grant.held,
    "is_set": lambda grant: grant.lost.is_set(),
    "wait": lambda grant: grant.lost.wait(0),
}


@pytest.mark.heavy
@pytest.mark.parametrize("probe", PROBES)
@pytest.mark.parametrize("stage", ["overdue", "doomed", "replaced"])
@pytest.mark.parametrize("kind", KINDS)
def test_a_loss_is_visible_at_each_stage_of_the_expiry(cluster, kind, stage, probe):
    grant, client = KINDS[kind](cluster), cluster.session().cluster.client
    assert not PROBES[probe](grant)
    stopped, resume, core = threading.Event(), threading.Event(), client.core

    def stop_halfway():
        if stage == "overdue":
            core.heartbeats.alive_at -= 60
        elif stage == "doomed":
            core.deadline_passed(client._now())
        else:
            core._on_session_ended(client._now(), [core.session.id, "expired", 1])
        stopped.set()
        resume.wait(10)

    thread.this_process().start().post(stop_halfway)
    try:
        assert stopped.wait(10)
        assert PROBES[probe](grant)
    finally:
        resume.set()


def test_a_released_grant_is_not_lost_when_its_session_ends():
    with folkmoot.sync.open("memory://") as cluster:
        grant = cluster.lock("l").acquire()
        grant.release()
    assert not grant.lost.is_set()
