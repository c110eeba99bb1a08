"""Leases in the blocking API: Ctrl-C, forks and the report of a loss."""

import subprocess
import sys
import threading
import time

import pytest

import folkmoot.sync
from folkmoot.sync.runtime.call import Call


def interrupt_after(monkeypatch, owner, name):
    """Raise KeyboardInterrupt once, when a method has done its work."""
    method = getattr(owner, name)

    def interrupted(self, *arguments):
        method(self, *arguments)
        monkeypatch.undo()
        raise KeyboardInterrupt

    monkeypatch.setattr(owner, name, interrupted)


def settle(cluster):
    for _ in range(3):
        cluster.counter("settle").add(1)


ACQUIRE = {
    "acquire": lambda lock, locks, lease: lock.acquire(lease=lease),
    "hold": lambda lock, locks, lease: lock.hold(lease=lease).__enter__(),
    "locks": lambda lock, locks, lease: locks.__enter__(),
}


@pytest.mark.heavy
@pytest.mark.parametrize("is_repeated", [False, True])
@pytest.mark.parametrize(
    ("how", "where"),
    [(how, (Call, "wait")) for how in ACQUIRE]
    + [(how, (folkmoot.sync.Grant, "enter_block")) for how in ("hold", "locks")],
)
def test_ctrl_c_releases_only_its_own_grant(cluster, monkeypatch, how, where, is_repeated):
    lease, lock = cluster.lease(60), cluster.lock("x")
    locks = cluster.locks("x", lease=lease) if how == "locks" else None
    first = lock.acquire(lease=lease) if is_repeated else None
    interrupt_after(monkeypatch, *where)
    with pytest.raises(KeyboardInterrupt):
        ACQUIRE[how](lock, locks, lease)
    settle(cluster)
    assert (lock.describe().holder is not None) == is_repeated
    assert first is None or first.held


@pytest.mark.parametrize("where", [(Call, "wait"), (folkmoot.sync.Grant, "__enter__")])
def test_ctrl_c_on_entering_leaves_no_lease_renewing(cluster, monkeypatch, where):
    lease = cluster.lease(60)
    interrupt_after(monkeypatch, *where)
    with pytest.raises(KeyboardInterrupt), lease:
        pytest.fail("entered")
    settle(cluster)
    assert cluster.leases() == []


def test_lost_reports_an_expiry_without_a_block(cluster):
    lease, called = cluster.lease(0.1), threading.Event()
    lease.on_lost(called.set)
    assert called.wait(5)
    assert lease.lost.is_set()


def test_lost_reports_a_revocation_by_someone_else(cluster):
    lease = cluster.lease(60)
    assert not lease.lost.is_set()
    cluster.revoke_lease(lease.number)
    assert lease.lost.wait(5)


def test_lost_is_not_set_by_its_own_revocation(cluster):
    with cluster.lease(60) as entered:
        pass
    revoked = cluster.lease(60)
    revoked.revoke()
    time.sleep(0.05)
    assert (entered.lost.is_set(), revoked.lost.is_set()) == (False, False)


def test_a_registration_of_a_lease_needs_no_block(cluster):
    lease, registry = cluster.lease(60), cluster.registry("r")
    assert registry.register("api", "a:80", lease=lease).obtain().is_listed
    registry.register("api", "a:80", lease=cluster.find_lease(lease.id)).leave()
    assert registry.instances("api") == []


FORK = """
import os, sys, folkmoot.sync
cluster = folkmoot.sync.open(sys.argv[1])
with cluster.lease(60) as lease:
    if child := os.fork():
        assert os.waitpid(child, 0)[1] == 0
        lease.renew()
        assert cluster.map("m").get("child") == 1
    else:
        cluster.map("m").set("child", 1, lease=lease)
        lease.check()
        assert not lease.lost.is_set()
if child:
    assert cluster.map("m").get("child") is None
"""


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="forks, and uses shared://")
def test_a_forked_child_uses_the_lease_and_leaves_its_end_to_the_parent(tmp_path):
    command = [sys.executable, "-c", FORK, f"shared://{tmp_path}"]
    subprocess.run(command, check=True, timeout=60)
