"""`doctor` and `debug`, before and after the start; and what a server says of slow operations."""

from __future__ import annotations

import json
import os
import re
import socket
import time
from functools import partial
from pathlib import Path
from typing import Any

import anyio
import pytest

import folkmoot
import folkmoot.sync
from folkmoot.cli import app
from folkmoot.cli.common.members import ask
from folkmoot.cli.local.processes import local_cluster
from folkmoot.core.protocol import client_frames
from folkmoot.core.state.machine import Context, Machine, QueryContext, command, query
from folkmoot.settings import certificates
from tests import ROOT
from tests.support.cli.secure import run
from tests.support.monitoring import is_whole, until

NOWHERE = "folkmoot://127.0.0.1:1"


@pytest.fixture(autouse=True)
def _elsewhere(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def findings(url: str, line: str = "", code: int = 0) -> str:
    rows = json.loads(run(url, f"doctor --json {line}", code))
    return "\n".join("{about}: {state} {topic}: {text} {advice}".format(**row) for row in rows)


@pytest.mark.parametrize(
    ("options", "said"),
    [
        ("--set raft.heartbeat=1", "CRITICAL settings: "),
        ("--set storage.fsync=false", "CRITICAL settings: storage.fsync is off"),
        ("--set admin.listen=127.0.0.1:{taken}", "CRITICAL ports: 127.0.0.1:{taken}"),
        ("--set admin.listen=0.0.0.0:0", "CRITICAL certificate: TLS is not configured"),
        ("--tls certs/node-1", "CRITICAL certificate: it and its authority last 1 more"),
        ("--tls nothing", "CRITICAL certificate: missing file"),
        ("--set storage.keyring=nothing", "CRITICAL keyring"),
        ("--data-dir certs/ca.crt/data", "CRITICAL data directory"),
        ("--set audit.directory=certs/ca.crt/x", "CRITICAL audit trail"),
        ("--insecure", "WARNING settings: tls.insecure"),
        ("", "data will be made"),
    ],
)
def test_before_the_start(options: str, said: str) -> None:
    certificates.make_authority(Path("certs"), "test")
    certificates.issue(Path("certs"), "node", "1", days=2)
    with socket.create_server(("127.0.0.1", 0)) as other, local_cluster(port=0) as cluster:
        taken, config = other.getsockname()[1], cluster.server(1).config_path
        line = f"--config {config} --data-dir data {options.format(taken=taken)}"
        assert said.format(taken=taken) in findings(NOWHERE, line, int("CRITICAL" in said))
    assert os.listdir() == ["certs"]


@pytest.mark.rotating
def test_after_the_start_and_after_the_end(monkeypatch: pytest.MonkeyPatch) -> None:
    with local_cluster(port=0, tls=True) as cluster:
        with monkeypatch.context() as patch:
            patch.setenv("FOLKMOOT_RAFT_ELECTION_TIMEOUT_S", "0.7")
            patch.setenv("FOLKMOOT_TLS_TOKEN", "a:PLANTED")
            cluster.server(3).start()
        cluster.start()
        anyio.run(cluster.wait_ready, 30)
        until(lambda: is_whole(cluster))
        url, config = cluster.url, f"--config {cluster.server(1).config_path}"
        run(url, "set PLANTED PLANTED PLANTED")
        token = run(url, "token issue me --full-access").strip()
        assert "WARNING election timeout: 0.5 s on member 1" in findings(url)
        assert "-> Use the same raft.election_timeout_s" in run(url, "doctor")
        run(url, "debug up", FOLKMOOT_TLS_TOKEN=token)
        assert "WARNING access" in findings(url, config), "it asks as the operator"
        assert "File exists" in run(url, "debug up", 2)

        del os.environ["FOLKMOOT_TLS_DIRECTORY"]  # `local_cluster` has set it, and restores it
        as_server = findings(url, config)
        assert "OK health" in as_server
        assert " ports: " not in as_server
        assert "UNKNOWN" not in as_server
        cluster.kill()
        assert "CRITICAL servers" in findings(NOWHERE, code=1)
        assert "only 0" in run(url, f"debug down {config}", FOLKMOOT_TLS_TOKEN=token)
    up, down = Path("up").read_text(), Path("down").read_text()
    assert not [one for one in ("PLANTED", token.partition(":")[2], "BEGIN") if one in up + down]
    assert all(one["events"] and one["host"] for one in json.loads(up)["members"])
    assert json.loads(down)["here"]["files"]["MANIFEST"]
    assert Path("up").stat().st_mode & 0o777 == 0o600


@pytest.mark.rotating
def test_doctor_detects_a_directory_or_certificate_that_is_not_the_members() -> None:
    certificates.make_authority(Path("other"), "test")
    certificates.issue(Path("other"), "node", "3")
    with local_cluster(port=0, tls=True) as cluster:
        url, config = cluster.url, f"--config {cluster.server(3).config_path}"
        cluster.server(1).start()
        until(lambda: "WARNING health: not begun; member 2" in findings(url, config))
        cluster.start()
        anyio.run(cluster.wait_ready, 30)
        until(lambda: is_whole(cluster))
        for address in cluster.addresses:
            asking = partial(ask, address, "status", timeout_s=5)
            until(lambda: anyio.run(asking)["members"][2]["certificate"], "node/3")  # noqa: B023
        cluster.server(3).kill()
        for options, said in {
            "--data-dir new": "the cluster already exists, but new is new",
            f"--data-dir {cluster.directory}/node-2": "belongs to member 2",
            f"--tls {cluster.directory}/certs/node-2": "Use the certificate of node/3",
            "--tls other/node-3": "not signed by an authority",
        }.items():
            assert said in findings(url, f"{config} {options}", 1)


def test_a_machine_that_one_member_lacks_and_servers_of_another_release(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with local_cluster(port=0) as cluster:
        with monkeypatch.context() as patch:
            patch.setenv("PYTHONPATH", str(ROOT))
            cluster.server(2).machines = [f"{__name__}:Sluggish"]
            cluster.server(2).start()
        cluster.start()
        anyio.run(cluster.wait_ready, 30)
        said = "WARNING machines: sluggish: missing on member 1, version 1 on member 2, missing on"
        until(lambda: said in findings(cluster.url))
        monkeypatch.setattr(client_frames, "PROTOCOL_VERSION", 1)
        config = f"--config {cluster.server(1).config_path}"
        assert "It runs a different release" in findings(cluster.url, config, 1)


def test_a_password_in_a_url_is_not_repeated() -> None:
    for url in "folkmoot://me:PLANTED@a", "folkmoots://a?token=PLANTED":
        assert "PLANTED" not in findings(url, code=1)


class Sluggish(Machine):
    type_name = "sluggish"

    @command
    def work(self, context: Context, seconds: float) -> None:
        time.sleep(seconds)

    @command
    def fail(self, context: Context, value: str) -> None:
        raise KeyError(value)

    @query
    def think(self, context: QueryContext) -> None:
        time.sleep(0.4)

    def snapshot(self) -> None: ...
    def restore(self, data: Any) -> None: ...


@pytest.mark.rotating
@pytest.mark.parametrize("cause", ["applying", "answering", "writing"])
@pytest.mark.usefixtures("speed_reports")
async def test_a_slow_operation_is_logged_with_its_cause(
    cause: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("folkmoot.core.replica.timings.REPORT_INTERVAL_S", 0)
    caplog.set_level("INFO")
    async with folkmoot.open(
        "./data" if cause == "writing" else "memory://", machines=[Sluggish]
    ) as cluster:
        one = cluster.client.resource("x", "sluggish")
        await one.command("work", 0.0)
        if cause == "writing":
            monkeypatch.setattr("folkmoot.runtime.system.disk.sync_data", lambda _: time.sleep(0.4))
        for _ in range(2):  # the second sync is the worker thread's
            caplog.clear()
            await (
                one.query("think")
                if cause == "answering"
                else one.command("work", 0.4 * (cause == "applying"))
            )
            assert re.search(rf"slow .* \d{{3,}} ms {cause}", caplog.text)


async def test_a_report_has_where_a_machine_failed_and_not_what_it_said() -> None:
    async with folkmoot.open("memory://", machines=[Sluggish]) as cluster:
        with pytest.raises(folkmoot.ResourceBroken):
            await cluster.client.resource("x", "sluggish").command("fail", "PLANTED")
        report = str(await cluster.client.admin("report"))
    assert "Sluggish.fail:" in report
    assert "PLANTED" not in report


def test_a_url_overrides_the_data_directory_of_the_image(folkmoot_servers, monkeypatch):
    monkeypatch.setenv("FOLKMOOT_DATA_DIR", "data")
    run(folkmoot_servers.url, "debug report.json")
    report = json.loads(Path("report.json").read_text())
    assert len(report["members"]) == 3
    assert "settings" not in report["here"]


def test_a_shared_directory_needs_no_more_voters(tmp_path, capsys):
    with folkmoot.sync.open(url := f"shared://{tmp_path}/data") as cluster:
        cluster.wait_ready()
        app.run(["--url", url, "doctor"])
    assert "as is usual for a shared directory" in capsys.readouterr().out
