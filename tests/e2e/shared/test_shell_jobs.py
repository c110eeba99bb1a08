"""Commands that run a program hold their grants for as long as its processes live."""

import os
import shutil
import signal
import sys
import time
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.polling import wait_until
from tests.support.processes import is_running
from tests.support.shared import can_lock

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")]

TIMEOUT_S = 1
COMMANDS = {
    "lock": ["lock", "held"],
    "semaphore": ["semaphore", "held"],
    "elect": ["elect", "held", "--once"],
    "cron": ["cron", "held", "* * * * * *"],
    "work": ["queue", "work", "held", "--once"],
}
WITHOUT_PROOF = """
import sys
from folkmoot.cli import app
from folkmoot.client.session_proofs import SessionProofs
SessionProofs.follow = lambda *_: None
sys.exit(app.run(sys.argv[1:]))
"""


def start_job(shared, kind="lock", timeout_s=TIMEOUT_S, program=("-m", "folkmoot"), **variables):
    """Return the supervisor, and the PID of a step that runs until it has read a line."""
    words = [*COMMANDS[kind]]
    at = words.index("held")
    words[at:at] = "--session-timeout", timeout_s, "--grace", 0.2
    script = "sh -c 'echo $$; read line'; echo finished"
    job = shared.start(*program, *words, "--", "sh", "-c", script, **variables)
    return job, int(job.stdout.readline())


def killer_of(job):
    """Return the PID of the shell that kills the job's steps if its supervisor dies."""
    for path in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            parent = int((path / "stat").read_text().rpartition(")")[2].split()[1])
            if parent == job.pid and b"_FOLKMOOT_JOB_" in (path / "cmdline").read_bytes():
                return int(path.name)
    raise AssertionError("the supervisor has no such shell")


def finishes(job):
    print(file=job.stdin, flush=True)
    return job.stdout.readline() == "finished\n"


@pytest.mark.parametrize("kind", COMMANDS)
def test_a_command_outlasts_a_stalled_server(shared, kind):
    with shared.open() as cluster:
        if kind == "work":
            cluster.queue("held").put("job")
        job, _ = start_job(shared, kind)
        os.kill(shared.server_pid, signal.SIGSTOP)
        time.sleep(2 * TIMEOUT_S)
        os.kill(shared.server_pid, signal.SIGCONT)
        cluster.counter("the server has resumed").add(1)
        assert finishes(job)
        assert kind == "cron" or job.wait(20) == 0


def test_a_paused_supervisor_keeps_its_lock(shared):
    job, _ = start_job(shared)
    with shared.open() as cluster:
        job.send_signal(signal.SIGSTOP)
        assert not can_lock(cluster, 2 * TIMEOUT_S)
        job.send_signal(signal.SIGCONT)
        assert finishes(job)
        assert job.wait(20) == 0
        assert can_lock(cluster, 0)


def test_a_paused_supervisor_with_heartbeats_loses_its_lock(shared):
    job, step = start_job(shared, FOLKMOOT_CLIENT_SESSION_LIFETIME="heartbeat")
    with shared.open() as cluster:
        job.send_signal(signal.SIGSTOP)
        assert can_lock(cluster)
        job.send_signal(signal.SIGCONT)
        assert job.wait(20) == 79
        assert not is_running(step)


@pytest.mark.parametrize("deletes_lock_files", [False, True])
def test_a_killed_supervisor_keeps_its_lock_until_its_steps_are_dead(shared, deletes_lock_files):
    job, step = start_job(shared, timeout_s=60)
    killer, server = killer_of(job), shared.server_pid
    os.kill(killer, signal.SIGSTOP)
    try:
        job.kill()
        wait_until(lambda: not is_running(server))
        if deletes_lock_files:
            shutil.rmtree(shared.layout.path)
        with shared.open() as cluster:
            assert not can_lock(cluster, 1)
            assert is_running(step)
            os.kill(killer, signal.SIGCONT)
            with cluster.lock("held").hold(timeout=20):
                assert not is_running(step)
    finally:
        with suppress(ProcessLookupError):
            os.kill(killer, signal.SIGCONT)


def test_a_new_server_keeps_the_lock_of_a_killed_supervisor_that_had_no_proof(shared):
    job, _ = start_job(shared, timeout_s=60, program=("-c", WITHOUT_PROOF))
    killer = killer_of(job)
    os.kill(killer, signal.SIGSTOP)
    try:
        job.kill()
        wait_until(lambda: not shared.layout.has_server())
        with shared.open() as cluster:
            assert not can_lock(cluster, 1)
    finally:
        os.kill(killer, signal.SIGCONT)
    wait_until(lambda: not is_running(killer))
    with shared.open() as cluster:
        assert can_lock(cluster)


def test_a_daemon_of_a_command_does_not_keep_its_lock(shared):
    script = "setsid -f sh -c 'echo $$; exec sleep 60'; sleep 2; echo seen; exec sleep 60"
    job = shared.start("-m", "folkmoot", "lock", "held", "--", "sh", "-c", script)
    daemon = int(job.stdout.readline())
    try:
        assert job.stdout.readline() == "seen\n"
        with shared.open() as cluster:
            job.kill()
            assert can_lock(cluster, 5)
        assert is_running(daemon)
    finally:
        os.kill(daemon, signal.SIGKILL)


def test_no_step_of_a_killed_supervisor_overlaps_the_next_holder(shared):
    """Each step starts the next in a new session, so the supervisor's list is always behind."""
    steps, script = shared.path.parent / "steps", shared.path.parent / "step"
    script.write_text('echo >> steps; sleep 0.2; [ "$1" = 0 ] || setsid -w sh step $(($1 - 1)); :')
    job = shared.start("-m", "folkmoot", "lock", "held", "--", "sh", "step", 50)
    with shared.open() as cluster:
        wait_until(lambda: steps.exists() and steps.stat().st_size > 2)
        job.kill()
        with cluster.lock("held").hold(timeout=20):
            count = steps.stat().st_size
            time.sleep(0.5)
            assert steps.stat().st_size == count < 50
