"""What a new user tries first, in real processes that import the installed package."""

import json
import os
import subprocess
import sys
import time
from pathlib import Path
from subprocess import PIPE

import httpx
import psutil
import pytest

import folkmoot.sync
from folkmoot.shared.layout import Layout
from tests import ROOT
from tests.support.polling import wait_until

pytestmark = [
    pytest.mark.skipif(sys.platform == "linux", reason="the long suite covers Linux"),
    pytest.mark.timeout(180),
]

URL = "shared://./data"
OPEN = f"""
import folkmoot.sync, os, sys, time
cluster = folkmoot.sync.open({URL!r}, config=folkmoot.ClientConfig(session_timeout_s=0.5))
"""
WORKER = """
mutex = cluster.mutex("count")
while not os.path.exists("stop"):
    with mutex, open("counts", "r+b", buffering=0) as file:
        count = len(file.read().splitlines())
        time.sleep(0.01)
        file.seek(0, os.SEEK_END)
        file.write(b"%d %d\\n" % (count, os.getpid()))
"""


@pytest.fixture(autouse=True)
def start(tmp_path, monkeypatch):
    """Start Python in an empty directory."""
    children = []

    def start(*arguments):
        command = [sys.executable, "-u", *map(str, arguments)]
        children.append(subprocess.Popen(command, stdin=PIPE, stdout=PIPE, encoding="utf-8"))
        return children[-1]

    monkeypatch.chdir(tmp_path)
    yield start
    for child in children:
        with child:
            child.kill()
    wait_until(lambda: not Layout("data").has_server())


@pytest.fixture
def cli(start):
    def run(line, *, text="", code=0):
        child = start("-m", "folkmoot", *line.split())
        output = child.communicate(text, timeout=150)[0]
        assert child.returncode == code, output
        return output

    return run


def kill_server():
    psutil.Process(int(Path("data/LOCK").read_text().split()[1])).kill()


def test_the_first_example_runs_in_two_processes(start):
    both = [start(ROOT / "examples/first.py") for _ in range(2)]
    outputs = sorted(one.communicate()[0] for one in both)
    assert outputs == [f"waiting for the lock\nrun {number} has the lock\n" for number in (1, 2)]
    assert [one.returncode for one in both] == [0, 0]
    assert not Layout("data").has_server()


def test_a_mutex_outlasts_a_stall_and_ends_with_its_process(start):
    # Summing in C never releases the GIL, so the holder sends no heartbeats.
    stall = "mutex = cluster.mutex('m'); mutex.acquire(); print('held'); sum(range(1 << 60))"
    holder = start("-c", OPEN + stall)
    assert holder.stdout.readline() == "held\n"
    with folkmoot.sync.open(URL) as cluster:
        mutex = cluster.mutex("m")
        assert not mutex.acquire(timeout=2)
        holder.kill()
        assert mutex.acquire(timeout=30)
        mutex.release()


def test_four_workers_count_while_workers_and_the_server_are_killed(start):
    (counts := Path("counts")).touch()

    def rows():
        return [line.split() for line in counts.read_text().split("\n")[:-1]]

    def wait_for_all_four():
        before = len(rows())
        wait_until(lambda: len({pid for _, pid in rows()[before + 1 :]}) >= 4, 90)

    workers = [start("-c", OPEN + WORKER) for _ in range(4)]
    for number in range(2):
        wait_for_all_four()
        kill_server()
        if number:  # otherwise, the worker dies while there is no server
            wait_for_all_four()
        workers[number].kill()
        workers[number] = start("-c", OPEN + WORKER)
    wait_for_all_four()
    Path("stop").touch()
    assert [one.wait() for one in workers] == [0] * 4
    assert [int(count) for count, _ in rows()] == list(range(len(rows())))


def test_the_demo_loses_nothing(cli):
    assert "Nothing was lost." in cli("demo --quick")


def test_up_serves_the_gateway_and_its_servers_end_with_it(start, cli):
    up = start(*["-m", "folkmoot", "--json", "up", "--nodes", "1", "--port", "0", "--data", "up"])
    ready = next(one for one in map(json.loads, up.stdout) if one["event"] == "ready")
    url = f"--url {ready['url']}"
    gateway = start(*f"-m folkmoot --json {url} gateway --listen 127.0.0.1:0".split())
    address = json.loads(gateway.stdout.readline())["gateway"]
    with httpx.Client(trust_env=False, timeout=30) as http:
        http.put(f"{address}/v1/maps/m/keys/k", json="Łódź 東京").raise_for_status()
        http.get(ready["page"]).raise_for_status()
    assert cli(f"{url} get m k") == "Łódź 東京\n"
    cli(f"{url} debug bundle")
    up.kill()
    wait_until(lambda: "INFO    stopped" in Path("up/node-1.log").read_text())


def test_an_encrypted_backup_is_restored(cli, monkeypatch):
    cli("keyring init keys")
    monkeypatch.setenv("FOLKMOOT_STORAGE_KEYRING", os.path.abspath("keys"))
    with folkmoot.sync.open(URL) as cluster:
        cluster.map("m").set("k", b"\n\r\n\x1a")
    cli(f"--url {URL} snapshot save backup")
    Path("restored").mkdir()
    cli("snapshot restore backup --no-successor --embedded --data-dir restored")
    with folkmoot.sync.open("./restored") as cluster:
        assert cluster.map("m").get("k") == b"\n\r\n\x1a"


def test_the_console_of_a_shared_directory(start):
    with folkmoot.sync.open(URL) as cluster:
        cluster.counter("n").add(1)
        console = start("-m", "folkmoot", "console", "--url", URL)
        page = httpx.get(console.stdout.readline().strip(), trust_env=False, timeout=30)
        assert "<html" in page.raise_for_status().text


def test_the_pytest_fixtures(start):
    Path("test_app.py").write_text(f"""
import folkmoot.sync
cluster = folkmoot.sync.open({URL!r})

def test_application(folkmoot_app_cluster):
    assert cluster.counter("n").add(1) == 1

def test_servers(folkmoot_servers):
    folkmoot_servers.kill_leader()
    with folkmoot.sync.open(folkmoot_servers.url) as real:
        assert real.counter("n").add(1) == 1
""")
    assert "2 passed" in start("-m", "pytest", "-p", "no:schemathesis").communicate()[0]


def test_a_schedule_has_a_time_zone():
    with folkmoot.sync.open("memory://") as cluster:
        due = cluster.schedule("s", "0 3 * * *", timezone="Asia/Tokyo").next_due
    assert due % 86_400 == 18 * 3600


@pytest.mark.skipif(sys.platform == "win32", reason="needs a boot ID")
def test_leases_and_ttls_age_while_the_directory_is_closed():
    with folkmoot.sync.open(URL) as cluster:
        cluster.map("m").set("k", 1, ttl=4)
        cluster.lock("l").acquire(lease=cluster.lease(ttl=4))
    time.sleep(6)
    with folkmoot.sync.open(URL) as cluster:
        assert cluster.map("m").get("k") is None
        cluster.lock("l").acquire(timeout=2).release()


@pytest.mark.skipif(sys.platform != "win32", reason="other systems run it")
def test_supervising_a_command_is_refused(cli, capfd):
    cli(f"--url {URL} lock l -- python", code=2)
    assert "needs Linux or macOS" in capfd.readouterr().err
    assert not Path("data").exists()
