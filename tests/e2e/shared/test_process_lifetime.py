"""The process lifetime, which is the default on shared://, with real processes."""

import math
import os
import shutil
import signal
import subprocess
import sys
import threading
import time

import pytest

import folkmoot.sync
from folkmoot.core.state.resources.directory import Directory
from folkmoot.runtime.system import file_proof, volumes
from folkmoot.runtime.system.process_proof import PROOF_FILE
from tests.releases.archives import extract
from tests.releases.old_data import Tally
from tests.support.polling import wait_until
from tests.support.processes import is_running, paused
from tests.support.shared import can_lock
from tests.support.sync.interruptions import started

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")]

TIMEOUT_S = 0.5
HOLDER = f"""
import ctypes, folkmoot.sync, os, sys
config = folkmoot.ClientConfig(session_timeout_s={TIMEOUT_S})
cluster = folkmoot.sync.open(config=config)
with cluster.lock("held") as held:
    print(cluster.session_lifetime, flush=True)
    for line in sys.stdin:
        exec(line)
        print(held.held, flush=True)
"""


def start_holder(shared):
    child = shared.start("-c", HOLDER)
    assert child.stdout.readline() == "process\n"
    return child


def send(holder, statement):
    print(statement, file=holder.stdin, flush=True)


def still_holds(holder, statement="pass"):
    send(holder, statement)
    return holder.stdout.readline() == "True\n"


def kill_server(shared):
    os.kill(shared.server_pid, signal.SIGKILL)


def test_a_stalled_holder_keeps_its_lock_until_it_is_killed(shared):
    holder = start_holder(shared)
    with shared.open() as cluster:
        send(holder, "ctypes.PyDLL(None).sleep(2)")
        assert not can_lock(cluster, 3 * TIMEOUT_S)
        assert holder.stdout.readline() == "True\n"

        holder.send_signal(signal.SIGSTOP)
        kill_server(shared)
        cluster.counter("a new server").add(1)
        assert not can_lock(cluster, 3 * TIMEOUT_S)
        holder.send_signal(signal.SIGCONT)
        assert still_holds(holder, 'cluster.map("m").set("k", 1, fence=held)')

        # Only a proof that a mapping holds can tell a process from a fork that ran no hooks.
        is_overlay = volumes.file_system(shared.path) == "overlay"
        forker = "os" if is_overlay or PROOF_FILE == file_proof.PROOF_FILE else "ctypes.PyDLL(None)"
        assert still_holds(holder, f"{forker}.fork() or (os.read(0, 1), os._exit(0))")
        holder.kill()
        assert can_lock(cluster)
        assert "its process exited" in str(cluster.explain("held"))


def test_a_timeout_reports_a_silent_holder(shared):
    start_holder(shared).send_signal(signal.SIGSTOP)
    with shared.open() as cluster:
        time.sleep(2 * TIMEOUT_S)
        cluster.counter("advances log time").add(1)
        with pytest.raises(folkmoot.LockTimeout, match=r"silent for \d+ s"):
            cluster.lock("held").acquire(timeout=1)


@pytest.mark.parametrize("ending", [signal.SIGKILL, signal.SIGSTOP])
def test_a_session_with_heartbeats_ends_with_its_process_or_a_stall(shared, ending):
    timeout_s = 60 if ending == signal.SIGKILL else TIMEOUT_S
    program = HOLDER.replace(f"={TIMEOUT_S})", f"={timeout_s}, session_lifetime='heartbeat')")
    holder = shared.start("-c", program)
    assert holder.stdout.readline() == "heartbeat\n"
    with shared.open() as cluster:
        holder.send_signal(ending)
        assert can_lock(cluster)
        assert ("its process exited" in str(cluster.explain("held"))) is (ending == signal.SIGKILL)


def test_a_job_does_not_go_to_a_dead_worker(shared):
    program = "import folkmoot.sync; folkmoot.sync.open().queue('q', attempts=1).worker(id).wait()"
    with shared.open() as cluster:
        queue, worker = cluster.queue("q", attempts=1), shared.start("-c", program)
        wait_until(lambda: queue.status().waiting)
        worker.terminate()
        worker.wait()
        queue.put("charge the card")
        assert queue.get(timeout=3) == "charge the card"


def test_a_holder_that_resumes_after_its_ttl_knows_at_once(shared):
    holder = start_holder(shared)
    assert still_holds(holder, "[cluster.lock('timed').acquire().release() for _ in range(9)]")
    assert still_holds(holder, "timed = cluster.lock('timed').acquire(ttl=1)")
    with shared.open() as cluster:
        send(holder, "ctypes.PyDLL(None).sleep(3); assert not timed.held")
        cluster.lock("timed").acquire(timeout=2.5)
        assert holder.stdout.readline() == "True\n"


def test_calls_fail_while_no_server_can_start_and_grants_stay(shared):
    config = folkmoot.ClientConfig(session_timeout_s=TIMEOUT_S)
    rival = start_holder(shared)
    with folkmoot.sync.open(shared.url, config=config) as cluster:
        kept, released = (cluster.lock(name).acquire() for name in ("kept", "released"))
        waiting = started(cluster.lock("held").acquire)
        wait_until(lambda: cluster.lock("held").describe().waiting)
        manifest = shared.path / "MANIFEST"
        intact = manifest.read_bytes()
        manifest.write_bytes(b"damaged")
        kill_server(shared)
        calls = cluster.counter("c").get, lambda: cluster.counter("c").add(1)
        for call in lambda: waiting.result(30), *calls:
            with pytest.raises(folkmoot.Unavailable, match="MANIFEST"):
                call()
        released.release()
        kept.check()

        manifest.write_bytes(intact)
        cluster.wait_ready(30)
        assert cluster.counter("c").get() == 0
        assert cluster.lock("held").describe().waiting == 0
        assert cluster.lock("released").describe().holder is None
        assert cluster.lock("kept").describe().holder.token == kept.token
        assert still_holds(rival)


def test_deleting_the_lock_files_frees_nothing(shared):
    holder = start_holder(shared)
    holder.send_signal(signal.SIGSTOP)
    server = shared.server_pid
    shutil.rmtree(shared.layout.path)
    wait_until(lambda: not is_running(server))  # until then, opening raises DirectoryLocked
    with shared.open() as cluster:
        assert not can_lock(cluster, 3 * TIMEOUT_S)
        holder.kill()
        assert can_lock(cluster)


def test_an_embedded_server_honours_the_proof(shared):
    holder = start_holder(shared)
    holder.send_signal(signal.SIGSTOP)
    kill_server(shared)
    wait_until(lambda: not shared.layout.has_server())
    with folkmoot.sync.open(shared.path) as cluster:
        assert not can_lock(cluster, 3 * TIMEOUT_S)
        holder.kill()
        assert can_lock(cluster)


def test_the_next_server_frees_the_locks_of_dead_processes_at_once(shared):
    holder = start_holder(shared)
    holder.send_signal(signal.SIGSTOP)
    kill_server(shared)
    holder.kill()
    holder.wait()
    with shared.open() as cluster:
        assert can_lock(cluster, 0)


def test_an_ended_session_keeps_its_lock_until_the_block_exits(shared):
    holder = start_holder(shared)
    with shared.open() as cluster:
        session = cluster.lock("held").describe().holder.session
        holder.send_signal(signal.SIGSTOP)
        directory = cluster.session().cluster.client.directory
        assert cluster.run(lambda: directory.command(Directory.end_session, session))
        assert not can_lock(cluster, 3 * TIMEOUT_S)
        holder.send_signal(signal.SIGCONT)
        assert not still_holds(holder, "held.lost.wait()")
        assert not can_lock(cluster, TIMEOUT_S)
        send(holder, "held.__exit__(KeyboardInterrupt, KeyboardInterrupt(), None)")
        assert can_lock(cluster)
        assert holder.poll() is None


def test_a_holder_may_run_in_another_pid_namespace(shared):
    unshare = ["unshare", "--pid", "--fork", "--kill-child"]
    if not shutil.which("unshare") or subprocess.run([*unshare, "true"], check=False).returncode:
        pytest.skip("needs the right to create a PID namespace")
    with shared.open() as cluster:
        program = (
            f"import os, sys; os.execvp('unshare', {[*unshare, sys.executable, '-c', HOLDER]})"
        )
        holder = shared.start("-c", program)
        assert holder.stdout.readline() == "process\n"
        assert still_holds(holder, "assert os.getpid() == 1; ctypes.PyDLL(None).sleep(1)")
        assert not can_lock(cluster, 0)
        holder.kill()
        assert can_lock(cluster)


def test_a_release_does_not_wait_forever_for_a_paused_server(shared):
    config = folkmoot.ClientConfig(session_timeout_s=TIMEOUT_S)
    with folkmoot.sync.open(shared.url, config=config) as cluster:
        grant, server = cluster.lock("held").acquire(), shared.server_pid
        releasing = threading.Thread(target=grant.release)
        with paused(server):
            time.sleep(2 * TIMEOUT_S)
            grant.check()
            releasing.start()
            releasing.join(10)
            assert not releasing.is_alive()
        assert can_lock(cluster)


async def test_a_hand_over_outlives_the_client(shared):
    async with folkmoot.open(shared.url) as heir:
        async with folkmoot.open(shared.url) as old:
            await old.lock("held").acquire()
            assert (old.session_lifetime, old.session_remaining()) == ("process", math.inf)
            async with old.hand_over() as offer:
                pass
        assert old.session_lifetime is None
        with pytest.raises(folkmoot.LockTimeout):
            await heir.lock("held").acquire(timeout=0.2)
        assert await heir.take_over(offer) == ["held"]


def test_the_first_session_of_an_older_directory_gets_the_lifetime(shared):
    extract("b5d269ed", shared.path.parent)
    (shared.path.parent / "embedded").rename(shared.path)
    with shared.open(machines=[Tally]) as cluster:
        cluster.wait_ready(30)
        assert cluster.session_lifetime == "process"


def test_without_a_proof_the_session_uses_heartbeats(shared, caplog):
    (shared.path / ".shared").mkdir(parents=True)
    (shared.path / PROOF_FILE).symlink_to("missing")
    for url in shared.url, "memory://":
        with folkmoot.sync.open(url, session_lifetime="process") as cluster:
            cluster.wait_ready(30)
            assert cluster.session_lifetime == "heartbeat"
            assert cluster.session_remaining() < 5
    wait_until(lambda: "depends on heartbeats alone" in caplog.text)


def test_the_lifetime_is_a_setting_and_an_option(monkeypatch):
    monkeypatch.setenv("FOLKMOOT_CLIENT_SESSION_LIFETIME", "heartbeat")
    assert folkmoot.open("memory://").client.config.session_lifetime == "heartbeat"
    overridden = folkmoot.open("memory://", session_lifetime="process")
    assert overridden.client.config.session_lifetime == "process"
    with pytest.raises(folkmoot.ConfigError, match="'forever': expected 'heartbeat' or 'process'"):
        folkmoot.sync.open("memory://", session_lifetime="forever")
