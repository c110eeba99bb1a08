"""Real gateway processes: signals, crashes, other languages and generated requests."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import takewhile
from pathlib import Path

import httpx
import pytest

import folkmoot
import folkmoot.sync
from folkmoot.shared.layout import Layout
from folkmoot.testing.servers import three_servers
from tests import ROOT
from tests.support.gateway.harness import PROGRAM, process
from tests.support.polling import wait_until

EXAMPLE = "sh", ROOT / "examples" / "gateway" / "increment.sh"


def needs(*tools):
    return pytest.mark.skipif(not all(map(shutil.which, tools)), reason=f"needs {tools}")


def acquire(http):
    sent = time.monotonic()
    grant = http.post("/v1/locks/l/acquire?wait=10").raise_for_status().json()
    return sent + grant["waited"] + grant["valid_for"]


@pytest.mark.parametrize("scheme", ["", "shared://"])
def test_validity_survives_a_crash_and_server_restart(scheme, tmp_path):
    url = f"{scheme}{tmp_path}/data"
    with process(url, "--max-ttl", "4") as (_, http):
        deadline = acquire(http)
    wait_until(lambda: not Layout(f"{tmp_path}/data").has_server())
    with folkmoot.sync.open(url) as cluster:
        cluster.wait_ready()
        assert cluster.lock("l").describe().holder
        with cluster.lock("l").hold(timeout=20):
            assert time.monotonic() >= deadline


def test_validity_survives_repeated_signals(tmp_path):
    url = f"shared://{tmp_path}/data"
    with folkmoot.sync.open(url) as cluster, process(url, "--max-ttl", "3") as (child, http):
        deadline = acquire(http)
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGINT, signal.SIGTERM):
            child.send_signal(number)
            time.sleep(0.1)
        with cluster.lock("l").hold(timeout=20):
            assert time.monotonic() >= deadline
        assert child.wait(20) == 0


@pytest.mark.rotating
def test_renewing_holder_survives_a_killed_gateway(tmp_path):
    url = f"shared://{tmp_path}/data"
    with process(url) as (_, second), process(url) as (victim, first):
        kept = first.post("/v1/locks/kept/acquire?ttl=2").json()["id"]
        first.post("/v1/locks/abandoned/acquire?ttl=3").raise_for_status()
        victim.kill()

        def is_abandoned_lock_free():
            second.post(f"/v1/grants/{kept}/renew").raise_for_status()
            return second.post("/v1/locks/abandoned/acquire?wait=0.3").is_success

        began = time.monotonic()
        wait_until(is_abandoned_lock_free)
        assert time.monotonic() - began < 10, "it ends with its own ttl, not with --max-ttl"
        second.delete(f"/v1/grants/{kept}").raise_for_status()


@needs("curl")
@pytest.mark.parametrize("flags", [[], ["--tls"]])
@pytest.mark.rotating
def test_up_prints_working_curl_lines(flags):
    command = [*PROGRAM, "up", "--gateway", "--nodes", "1", "--port", "0", *flags]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as child:
        try:
            text = "".join(takewhile(lambda line: "Ctrl-C" not in line, child.stdout))
            env = os.environ | dict(re.findall(r"export (\w+)=(.*)", text))
            if flags:
                env["TOKEN"] = subprocess.check_output(
                    [*PROGRAM, "token", "issue", "me", "--full-access"], env=env, text=True
                ).strip()
            _, added, grant, events = (
                subprocess.run(f"{line} -sm 2", shell=True, env=env, capture_output=True).stdout
                for line in re.findall("curl .*", text)
            )
            assert json.loads(added) == {"value": 1}
            assert b'"value":"hello"' in events
            url = f"{re.search(r'http://[^/ ]+/v1', text)[0]}/grants/{json.loads(grant)['id']}"
            headers = {"Authorization": f"Bearer {env.get('TOKEN')}"}
            httpx.delete(url, headers=headers, trust_env=False).raise_for_status()
            child.terminate()
            assert child.wait(20) == 0
        finally:
            child.kill()


@needs("curl", "jq")
def test_the_shell_example_stops_at_a_wrong_url():
    with process("memory://") as (_, http):
        command = [*EXAMPLE, "1", f"{http.base_url}/v1"]
        done = subprocess.run(command, capture_output=True, text=True, timeout=10)
        assert done.returncode == 1
        assert "/v1/v1/" in done.stderr


@needs("curl", "jq")
@pytest.mark.timeout(180)
@pytest.mark.rotating
def test_the_shell_example_loses_no_update_when_leader_and_gateway_die():
    rounds = 40

    def in_python():
        written = []
        while len(written) < rounds:
            with suppress(folkmoot.FolkmootError), cluster.lock("total-lock") as held:
                value = total.get() + 1
                total.set(value, fence=held)
                written.append(value)
        return written

    def over_http(program):
        addresses = [str(http.base_url) for http in (first, second)]
        return [
            *map(
                int,
                subprocess.check_output([*program, str(rounds), *addresses], timeout=90).split(),
            )
        ]

    with (
        three_servers() as servers,
        folkmoot.sync.open(servers.url) as cluster,
        process(servers.url, "--max-ttl", "4") as (victim, first),
        process(servers.url, "--max-ttl", "4") as (_, second),
        ThreadPoolExecutor(2) as pool,
    ):
        total = cluster.counter("total")
        with cluster.lock("total-lock"):
            workers = [pool.submit(in_python), pool.submit(over_http, EXAMPLE)]
            wait_until(lambda: cluster.lock("total-lock").describe().waiting == 2)
        total.wait_for(at_least=10, timeout=30)
        servers.kill_leader()
        total.wait_for(at_least=total.get() + 10, timeout=30)
        victim.kill()
        at_crash = total.get()
        written = [worker.result() for worker in workers]
        final = total.get()

    assert all(values[0] <= at_crash < values[-1] for values in written)
    acknowledged = [value for values in written for value in values]
    assert len(set(acknowledged)) == len(acknowledged) == 2 * rounds
    assert final == max(acknowledged) <= 2 * rounds + 2, "each crash can hide one response"


@pytest.mark.timeout(180)
@pytest.mark.rotating
def test_schemathesis(tmp_path):
    here = Path(__file__).parent
    with process("memory://") as (_, http):
        command = [
            sys.executable,
            "-m",
            "schemathesis.cli",
            "--config-file",
            here / "schemathesis.toml",
        ]
        done = subprocess.run(
            [*command, "run", f"{http.base_url}/openapi.json"],
            cwd=tmp_path,
            capture_output=True,
            text=True,
        )
    print(done.stdout, done.stderr)
    assert done.returncode == 0
