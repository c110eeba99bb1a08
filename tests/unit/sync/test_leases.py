"""Leases through the blocking API, and across restarts of a real directory."""

import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext

import pytest

import folkmoot.sync
from folkmoot import LeaseLost, UsageError


def test_a_lease_block_reports_its_loss_to_the_thread(cluster):
    lease = cluster.lease(60)

    def work():
        with lease, cluster.lock("x").hold(lease=lease):
            cluster.revoke_lease(lease.number)
            cluster.counter("c").add(1)

    with pytest.raises(LeaseLost):
        work()
    assert cluster.counter("c").get() == 0


def test_a_lease_block_revokes_at_its_end(cluster):
    with cluster.lease(60) as lease:
        cluster.map("m").set("k", 1, lease=lease)
        grant = cluster.lock("x").acquire(lease=lease)
        with pytest.raises(UsageError, match="already entered"):
            lease.__enter__()
    assert (cluster.map("m").get("k"), grant.held, cluster.leases()) == (None, False, [])


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="needs a boot ID")
def test_a_closed_directory_keeps_a_lease_and_counts_the_time(tmp_path):
    with folkmoot.sync.open(tmp_path) as cluster:
        short, long = cluster.lease(1), cluster.lease(600)
        cluster.lock("short").acquire(lease=short)
        token = cluster.lock("long").acquire(lease=long).token
    time.sleep(1.2)
    with folkmoot.sync.open(tmp_path) as cluster:
        cluster.lock("short").acquire_nowait()
        found = cluster.find_lease(long.id)
        assert cluster.lock("long").acquire_nowait(lease=found).token == token


def test_a_transaction_writes_for_a_lease(cluster):
    lease, status = cluster.lease(60), cluster.map("status")
    with cluster.transaction() as t:
        t.do(status.set, "17", "running", lease=lease)
    assert status.get("17") == "running"
    lease.revoke()
    assert status.get("17") is None


@pytest.mark.parametrize("is_same_object", [False, True])
@pytest.mark.parametrize("is_inside", [False, True])
def test_a_revocation_stops_a_block_unless_it_is_its_own(cluster, is_inside, is_same_object):
    lease = cluster.lease(60)
    revoker = lease if is_same_object else cluster.find_lease(lease.id)
    is_stopped = not (is_inside or is_same_object)
    lost, lost_by_revoker = lease.lost, revoker.lost
    with (
        pytest.raises(LeaseLost) if is_stopped else nullcontext(),
        lease,
        ThreadPoolExecutor() as pool,
    ):
        if is_inside:
            revoker.revoke()
        else:
            pool.submit(revoker.revoke).result()
        cluster.counter("c").add(1)
    assert (lost.is_set(), lost_by_revoker.is_set()) == (is_stopped, False)
    assert cluster.counter("c").get() == (not is_stopped)


def test_a_revocation_through_another_object_sets_lost_without_a_block(cluster):
    lease = cluster.lease(60)
    lost = lease.lost
    cluster.find_lease(lease.id).revoke()
    assert lost.is_set()
