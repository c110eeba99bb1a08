"""Three web workers follow a flag that is changed from the CLI and from the console."""

import json
import subprocess
import sys
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import anyio
import pytest

from folkmoot.cli.local.processes import free_ports, local_cluster
from tests.support.examples import Program, ask, until

pytestmark = pytest.mark.timeout(120)


def console(url, body=None):
    headers = {"X-Folkmoot-Action": "1", "Content-Type": "application/json"}
    request = urllib.request.Request(url, body and json.dumps(body).encode(), headers)
    with urllib.request.urlopen(request, timeout=20) as response:
        return json.load(response)


def set_from_cli(text):
    command = [sys.executable, "-m", "folkmoot", "set", "--type=json", "flags", "checkout", text]
    subprocess.run(command, check=True, timeout=30)


@pytest.mark.rotating
def test_workers_follow_the_flag(tmp_path, monkeypatch, request):
    def expect(user, is_new):
        workers = set()

        def all_agree():
            for answer in pool.map(ask, [f"http://127.0.0.1:{port}/checkout/{user}"] * 12):
                if answer and answer["new"] == is_new:
                    workers.add(answer["worker"])
            return len(workers) == 3

        until(all_agree, program)

    with local_cluster(nodes=1, port=0) as servers, ThreadPoolExecutor(12) as pool:
        servers.add_pages()
        servers.start()
        page = servers.page(anyio.run(servers.wait_ready, 30))
        monkeypatch.setenv("FOLKMOOT_URL", servers.url)
        (port,) = free_ports(1)
        gunicorn = ("gunicorn", "--preload", "--workers=3", f"--bind=127.0.0.1:{port}")
        program = Program(tmp_path, (*gunicorn, "examples.feature_flags:app"))
        request.addfinalizer(program.end)
        expect(7, False)

        set_from_cli('{"enabled": true, "percent": 25}')
        expect(7, True)
        expect(40, False)

        set_from_cli('{"enabled": true, "percent": 250}')
        expect(7, False)
        assert "cannot be decoded" in program.output

        entry = console(f"{page}/data/entry?name=flags&key=checkout")
        edit = {"name": "flags", "key": "checkout", "text": '{"enabled": true, "percent": 50}'}
        console(f"{page}/do/set_entry", {**edit, "id": entry["id"], "version": entry["version"]})
        expect(40, True)

        servers.kill()
        expect(40, True)
