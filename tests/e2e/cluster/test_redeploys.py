"""Good and bad jobs through rolling redeploys of three worker processes."""

import subprocess
import sys
from collections import Counter
from contextlib import ExitStack

import pytest

import folkmoot.sync
from folkmoot.testing.servers import three_servers
from tests.support.polling import wait_until
from tests.support.sampling import scaled

pytestmark = pytest.mark.timeout(scaled(120, 900))

REDEPLOYS = scaled(1, 20)
FORMS = "with", "exit", "asyncio"
HANGS, EXITS, RAISES, UNDECODABLE = range(4)
"""The bad jobs among each hundred."""

WORKER = f"""
import asyncio, os, signal, sys, time
import folkmoot, folkmoot.sync
url, form = sys.argv[1:]
folkmoot.runtime.cancellation.shelter.CLEANUP_TIMEOUT_S = 0.5
OPTIONS = dict(concurrency=3, ttl=3, grace=2)

def note(event, number):
    os.write(1, f"{{event}} {{number}}\\n".encode())

def begin(job):
    note("started", job.value)
    if job.value % 100 == {EXITS}:
        sys.exit(1)
    if job.value % 100 == {RAISES}:
        raise ValueError("bad")
    return 9999 if job.value % 100 == {HANGS} else 0.2

def end(job):
    note("done", job.value)
    if worker.is_closed:
        note("graced", job.value)

def in_thread(job):
    time.sleep(begin(job))
    end(job)

async def in_task(job):
    await asyncio.sleep(begin(job))
    end(job)

async def main():
    global worker
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, asyncio.current_task().cancel)
    async with folkmoot.open(url) as cluster:
        async with cluster.queue("jobs", int, retry_delay=0).worker(in_task, **OPTIONS) as worker:
            note("ready", os.getpid())
            try:
                await worker.wait()
            except asyncio.CancelledError:
                pass

if form == "asyncio":
    sys.exit(asyncio.run(main()))
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
worker = folkmoot.sync.open(url).queue("jobs", int, retry_delay=0).worker(in_thread, **OPTIONS)
note("ready", os.getpid())
if form == "exit":
    worker.wait()
with worker:
    worker.wait()
"""


@pytest.mark.parametrize("store", ["shared", "servers"])
@pytest.mark.rotating
def test_no_good_job_starts_twice_and_every_job_ends(store, tmp_path):
    journal = tmp_path / "journal"

    def noted(event):
        lines = map(str.split, journal.read_text().split("\n")[:-1])
        return Counter(int(number) for name, number in lines if name == event)

    def start(form):
        process = subprocess.Popen([sys.executable, "-c", WORKER, url, form], stdout=output)
        stack.callback(process.wait)
        stack.callback(process.kill)
        wait_until(lambda: process.pid in noted("ready"), interval_s=0.1)
        return process

    def is_empty():
        found = jobs.describe()
        return not found.ready + found.delayed + found.delivered

    with ExitStack() as stack:
        servers = stack.enter_context(three_servers()) if store == "servers" else None
        url = servers.url if servers else f"shared://{tmp_path}/data"
        jobs = stack.enter_context(folkmoot.sync.open(url)).queue("jobs", attempts=2)
        jobs.configure(attempts=2)
        output = stack.enter_context(journal.open("a"))
        workers = [start(form) for form in FORMS]
        for redeploy in range(REDEPLOYS):
            for index, form in enumerate(FORMS):
                old, workers[index] = workers[index], start(form)
                for number in range(100 * redeploy + index, 100 * (redeploy + 1), len(FORMS)):
                    jobs.put(str(number) if number % 100 == UNDECODABLE else number)
                if servers and index == redeploy % len(FORMS):
                    servers.kill_leader()
                old.terminate()
                assert old.wait(40) == 0
            if servers:
                servers.restart()
        wait_until(is_empty, 60, 0.2)
        dead = {int(one.value): one.reason for one in jobs.dead()}

    good = Counter(number for number in range(100 * REDEPLOYS) if number % 100 > UNDECODABLE)
    started = noted("started")
    assert {number: started[number] for number in good} == noted("done") == good
    assert len(dead) + len(good) == 100 * REDEPLOYS
    for number, reason in dead.items():
        assert ("ttl=3", "SystemExit(1)", "ValueError", "decoded")[number % 100] in reason
    assert noted("graced"), "no job was running during a redeploy"
    print(f"{len(good)} done, {len(dead)} dead, {len(noted('graced'))} finished within grace")
