"""The commands of compose.yaml and the manual's `docker run`, with directories for volumes."""

import json
import os
import re
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from folkmoot.cli.local.processes import free_ports
from tests.support.cli.runner import cli
from tests.support.polling import wait_until
from tests.testbeds.deploy.manual import DEPLOY
from tools import deploy_files as files

TLS = "FOLKMOOT_TLS_DIRECTORY"
DOCKER = """docker() {
    [ "$1" = run ] || return 0
    while [ "$1" != folkmoot ] || [ "$before" = --name ]; do
        [ "$before" != -e ] || export "$1"
        before=$1; shift
    done
    if [ $# = 1 ]; then exec folkmoot $DEFAULT_COMMAND; else "$@"; fi
}
"""
"""A stand-in that runs the image's command on this host."""


@pytest.fixture
def start(tmp_path):
    def start(command, **variables):
        variables["PATH"] = f"{Path(sys.executable).parent}:{os.defpath}"
        process = subprocess.Popen(
            command, cwd=tmp_path, env=os.environ | variables, start_new_session=True
        )
        stack.enter_context(process)
        stack.callback(lambda: process.poll() is None and os.killpg(process.pid, signal.SIGKILL))
        return process

    with ExitStack() as stack:
        yield start


def check_needs_certificate(address, certificate, monkeypatch):
    url = f"folkmoot://{address}"
    with monkeypatch.context() as patch:
        patch.setenv(TLS, str(certificate))
        cli("set notes today private --timeout 60", url=url)
    assert cli("get notes today --timeout 1", code=None, url=url).code == 69


def test_the_documented_container_needs_a_certificate(start, tmp_path, monkeypatch):
    peer, client = free_ports(2)

    def local(text):
        text = text.replace(":7410", f":{peer}").replace(":7400", f":{client}")
        return re.sub(r"(?<!\w)/certs", "certs", text)

    default = json.loads(re.findall(r"(?m)^CMD (.*)", (files.ROOT / "Dockerfile").read_text())[0])
    script = DOCKER + local(DEPLOY.block("docker run"))
    start(["sh", "-ec", script], DEFAULT_COMMAND=local(" ".join(default)), FOLKMOOT_DATA_DIR="data")
    wait_until((tmp_path / "data/applied").exists)
    check_needs_certificate(f"127.0.0.1:{client}", tmp_path / "certs/client-app", monkeypatch)


def test_compose_needs_a_certificate(start, tmp_path, monkeypatch):
    issue = [word.replace("$$", "$") for word in files.SERVICES["certs"]["entrypoint"]]
    (tmp_path / "ca.key").write_text("left by an interrupted attempt")
    assert start(issue).wait() == 0
    authority = (tmp_path / "ca.crt").read_text()
    assert start(issue).wait() == 0
    assert (tmp_path / "ca.crt").read_text() == authority
    assert not (tmp_path / "ca.key").exists()

    ports = iter(free_ports(6))
    members = files.SERVICES["folkmoot-1"]["environment"]["FOLKMOOT_MEMBERS"]
    members = re.sub(r"folkmoot-\d:\d+", lambda _: f"127.0.0.1:{next(ports)}", members)
    for node in 1, 2, 3:
        service = files.SERVICES[f"folkmoot-{node}"]
        variables = service["environment"] | {"FOLKMOOT_MEMBERS": members}
        variables[TLS] = variables[TLS].removeprefix("/certs/")
        command = [word.removeprefix("/certs/") for word in service["command"]]
        start(["folkmoot", *command], FOLKMOOT_DATA_DIR=f"data-{node}", **variables)
    address = members.rpartition(",")[2]
    check_needs_certificate(address, tmp_path / "client-app", monkeypatch)
    monkeypatch.setenv(TLS, str(tmp_path / variables[TLS]))  # as under `docker compose exec`
    assert cli("get notes today", url=f"folkmoot://{address}").out == "private\n"
    assert "leader" in cli("status", code=None, url=f"folkmoot://{address}").out
