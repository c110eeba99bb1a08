"""Locks without a sync, with real servers. `tests/search/sim/test_one_host.py` covers each rule."""

import os
import shutil
import signal
import sys
from contextlib import nullcontext

import pytest

import folkmoot.sync
from folkmoot.core.errors import StorageError, Unavailable
from folkmoot.runtime.system import receipts
from tests.support.polling import wait_until
from tests.support.processes import freeze
from tests.support.shared import standalone

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="other systems sync every lock"),
]

HOLDER = """
import os, signal, sys, folkmoot.sync
from pathlib import Path
root = Path(sys.argv[1])
cluster = folkmoot.sync.open(f"shared://{root}", session_lifetime="process")
lock = cluster.lock("a") if sys.argv[2] == "lock" else cluster.semaphore("a", permits=3)
cluster.counter("data").add(7)
(root.parent / "synced").write_bytes((root / "log/0000000001.seg").read_bytes())
for _ in range(20):
    with lock:
        pass
with lock as held:
    print(held.token, flush=True)
    os.kill(os.getpid(), signal.SIGSTOP)
    cluster.counter("data").add(1)
    held.check()
    print("held", flush=True)
    input()
"""


def kill_server_under_a_holder(shared, kind, *, loses_tail):
    """Return a stopped process that holds a lock, and its token."""
    holder = shared.start("-c", HOLDER, shared.path, kind)
    token = int(holder.stdout.readline())
    os.waitpid(holder.pid, os.WUNTRACED)
    os.kill(shared.server_pid, signal.SIGKILL)
    wait_until(lambda: not shared.layout.has_server())
    if loses_tail:
        shutil.copyfile(shared.path.parent / "synced", shared.path / "log/0000000001.seg")
    return holder, token


@pytest.fixture(params=["lock", "semaphore"])
def kind(request):
    return request.param


def assert_continues_after(url, kind, token):
    with folkmoot.sync.open(url) as cluster, getattr(cluster, kind)("a") as held:
        assert held.token > token
        assert cluster.counter("data").get() == 7


def storage(cluster):
    return cluster.status()["storage"]


def syncs_in(cluster, work):
    before = storage(cluster)["counters"]["log_syncs"]
    for number in range(50):
        with work(number):
            pass
    return storage(cluster)["counters"]["log_syncs"] - before


def test_only_the_locks_of_sessions_with_a_receipt_skip_the_sync(shared, monkeypatch):
    with shared.open() as cluster:
        assert syncs_in(cluster, lambda _: cluster.lock("a")) < 25
        assert syncs_in(cluster, lambda n: cluster.lock(f"new/{n}").hold(timeout=30)) < 25
        assert syncs_in(cluster, lambda _: cluster.mutex("m")) < 25
        wait_until(lambda: (now := storage(cluster))["durable_index"] == now["last_index"])
        assert syncs_in(cluster, lambda _: cluster.lock("slow", lock_delay=1)) >= 100
        monkeypatch.setattr(receipts, "receive", lambda _: os.close(-1))
        with shared.open() as without_receipt:
            assert syncs_in(cluster, lambda _: without_receipt.lock("b")) >= 100
        assert list(shared.path.glob("unsynced.*"))
    assert not list(shared.path.glob("unsynced.*"))
    assert receipts.reaches_beyond(str(shared.path / "hard_state"), 0) is False


def test_a_semaphore_skips_the_sync_unless_its_permits_change(shared):
    def drain_and_keep(_):
        grant = pool.drain()
        pool.keep(grant, 1)
        return nullcontext(grant.release())

    with shared.open() as cluster:
        pool = cluster.semaphore("pool", permits=3)
        assert syncs_in(cluster, lambda _: pool.hold(2)) < 25
        assert syncs_in(cluster, drain_and_keep) < 25
        assert syncs_in(cluster, lambda n: cluster.semaphore(f"new/{n}", permits=2)) < 25
        assert syncs_in(cluster, lambda n: cluster.semaphore("pool", permits=4 + n)) >= 50
        assert syncs_in(cluster, lambda n: nullcontext(pool.resize(1 + n))) >= 50
        assert syncs_in(cluster, lambda n: nullcontext(pool.configure(permits=1 + n))) >= 50
        assert syncs_in(cluster, lambda _: pool.hold(2)) < 25


def test_a_refusal_of_a_limiter_skips_the_sync(shared):
    def quota(rate=60):
        return cluster.rate_limiter("quota", rate=rate, window=1e9)

    def refused(take):
        with pytest.raises(folkmoot.RateLimited):
            take()
        return nullcontext()

    def take_both():
        with cluster.transaction() as t:
            t.do(cluster.rate_limiter("other", rate=1000).acquire_nowait)
            t.do(quota().acquire_nowait)

    with shared.open() as cluster:
        assert syncs_in(cluster, lambda _: nullcontext(quota().acquire_nowait())) >= 50
        quota().acquire(10)
        assert syncs_in(cluster, lambda _: refused(quota().acquire_nowait)) < 25
        assert syncs_in(cluster, lambda _: refused(take_both)) < 25
        assert syncs_in(cluster, lambda number: refused(quota(1 + number).acquire_nowait)) >= 50


def test_a_grant_survives_a_killed_server(shared, kind):
    holder, token = kill_server_under_a_holder(shared, kind, loses_tail=False)
    shutil.rmtree(shared.layout.path)
    with shared.open() as cluster:
        state = getattr(cluster, kind)("a").describe()
        assert (state.holder if kind == "lock" else state.holders[0]).token == token
        holder.send_signal(signal.SIGCONT)
        assert holder.stdout.readline() == "held\n"


def test_no_server_starts_without_a_lost_grant_while_its_holder_runs(shared, kind):
    holder, token = kill_server_under_a_holder(shared, kind, loses_tail=True)
    shutil.rmtree(shared.layout.path)
    for url in shared.url, str(shared.path):
        with pytest.raises(StorageError, match="running processes may hold locks"):
            assert_continues_after(url, kind, token)
    code, output = shared.cli(*standalone(shared)[1])
    assert code != 0
    assert "has lost the log entries" in output
    holder.kill()
    holder.wait()
    assert_continues_after(shared.url, kind, token)


def test_a_running_client_is_told_why_no_server_starts(shared, caplog):
    segment, config = shared.path / "log/0000000001.seg", folkmoot.ClientConfig(session_timeout_s=3)
    with folkmoot.sync.open(shared.url, config=config) as cluster:
        cluster.counter("data").add(7)
        synced = segment.read_bytes()
        syncs_in(cluster, lambda _: cluster.lock("a"))
        freeze(shared.server_pid)  # a running server could notice the replacement, and report that
        segment.unlink()
        segment.write_bytes(synced)
        os.kill(shared.server_pid, signal.SIGKILL)
        wait_until(lambda: "has lost the log entries" in caplog.text)
        with pytest.raises(Unavailable, match="stop all processes"):
            cluster.counter("data").get()


def test_after_a_power_cut_a_store_its_copy_and_its_backup_all_issue_higher_tokens(
    shared, kind, tmp_path
):
    import fcntl

    holder, token = kill_server_under_a_holder(shared, kind, loses_tail=True)
    holder.kill()
    holder.wait()
    copy, backup, restored = tmp_path / "copy", tmp_path / "backup", tmp_path / "restored"
    for command in (
        ("log", "check", shared.path),
        ("snapshot", "save", backup, "--data", shared.path),
        (
            "snapshot",
            "restore",
            "--no-successor",
            backup,
            "--data-dir",
            restored,
            "--embedded",
            "--bump",
            1,
        ),
    ):
        code, output = shared.cli(*command)
        assert code == 0, output
    shutil.copytree(shared.path, copy, ignore=shutil.ignore_patterns(".shared"))
    with (copy / "hard_state").open("rb") as file:
        fcntl.lockf(file, fcntl.LOCK_SH)
        with pytest.raises(StorageError, match="cannot be tested"):
            assert_continues_after(f"shared://{copy}", kind, token)
    for path in shared.path, copy, restored:
        assert_continues_after(str(path), kind, token)
