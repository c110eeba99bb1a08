"""Real servers with certificates and rules, as `folkmoot check` and Prometheus see them."""

from __future__ import annotations

import json
import re
import shutil
import signal
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection, HTTPSConnection
from typing import Any
from urllib.parse import quote

import anyio
import pytest
import yaml  # noqa: TID251 - the files of Prometheus

import folkmoot.sync
from folkmoot.cli.local.processes import LocalCluster, LocalServer, free_ports, local_cluster
from folkmoot.settings import certificates
from folkmoot.transport.credentials import Credentials
from tests.support.alerts import FILES, needs_prometheus
from tests.support.cli.secure import run
from tests.support.monitoring import is_whole, until

pytestmark = pytest.mark.timeout(180)


@pytest.fixture
def cluster() -> Iterator[LocalCluster]:
    with local_cluster(port=0, tls=True) as found:
        for server in found.servers:
            with server.config_path.open("a") as file:
                file.write(f'\n[admin]\nlisten = "127.0.0.1:{found.ports.pick(1)[0]}"\n')
        found.start()
        anyio.run(found.wait_ready, 30)
        until(lambda: is_whole(found))
        run(found.url, "access on")
        run(found.url, "access allow prometheus folkmoot/metrics read")
        yield found


def address_of(cluster: LocalCluster, node_id: int) -> str:
    return str(re.findall(r"https://(\S+)", cluster.server(node_id).log_path.read_text())[0])


def get(cluster: LocalCluster, path: str, name: str = "", token: str = "") -> tuple[int, str]:
    """Ask server 1, with the certificate of that name or with none."""
    folder, _ = certificates.issue(cluster.directory / "certs", "client", name or "nobody")
    context = Credentials(folder, anonymous_in="" if name else "default").current().client
    with closing(HTTPSConnection(address_of(cluster, 1), context=context)) as connection:
        connection.request("GET", path, headers={"Authorization": f"Bearer {token}"})
        answer = connection.getresponse()
        return answer.status, answer.read().decode()


@pytest.mark.rotating
def test_monitoring_routes_enforce_access_rules_even_without_a_leader(
    cluster: LocalCluster,
) -> None:
    token = run(cluster.url, "token issue prometheus").strip()
    run(cluster.url, "set wages k v")
    until(lambda: get(cluster, "/health/ready")[0], 200)
    for path in "/metrics", "/status.json":
        until(lambda: get(cluster, path)[0], 403)  # noqa: B023
    assert "\nfolkmoot_resources 1.0" in get(cluster, "/metrics", token=token)[1]
    assert "\nfolkmoot_certificate_expiry" in get(cluster, "/metrics", "prometheus")[1]
    assert "allow client/other 'folkmoot/metrics'" in get(cluster, "/metrics", "other")[1]
    assert json.loads(get(cluster, "/status.json", "other")[1])["resources"] == 0
    with folkmoot.sync.open(cluster.url) as one:
        held = one.lock("payday").acquire()
        assert one.lock("payday").break_lock() == held.token
    until(lambda: "payday" in get(cluster, "/page/overview", "me")[1])
    seen = json.loads(get(cluster, "/page/overview", "other")[1])
    assert seen["rows"] == seen["losses"] == []
    run(cluster.url, "token revoke prometheus")
    until(lambda: get(cluster, "/metrics", token=token)[0], 403)

    cluster.server(2).kill()
    cluster.server(3).kill()
    until(lambda: "\nfolkmoot_has_leader 0" in get(cluster, "/metrics", "prometheus")[1])
    assert get(cluster, "/health/ready")[0] == 503
    cluster.server(1).kill()
    cluster.server(1).start()
    until(lambda: get(cluster, "/status.json", "other")[0], 200)
    assert get(cluster, "/metrics", "other")[0] == 503, "it does not know yet that there are rules"
    assert get(cluster, "/health/live")[0] == 200
    assert get(cluster, "/page/cluster")[0] == 403, "the page must know to ask for a token"


@contextmanager
def full_disk(cluster: LocalCluster, server: LocalServer) -> Iterator[bool]:
    """Start a server on a small disk and fill that; without root, under a huge reserve instead."""
    disk = cluster.directory / "small"
    disk.mkdir()
    mount = ["mount", "-t", "tmpfs", "-o", "size=200m", "none", str(disk)]
    with pytest.MonkeyPatch.context() as patch, ExitStack() as stack:
        if is_real := subprocess.run(mount, capture_output=True).returncode == 0:
            stack.callback(subprocess.run, ["umount", "--lazy", str(disk)], check=True)
            shutil.move(cluster.directory / f"node-{server.node_id}", disk / "data")
            patch.setenv("FOLKMOOT_DATA_DIR", str(disk / "data"))
        else:
            patch.setenv("FOLKMOOT_STORAGE_RESERVE_BYTES", str(1 << 40))
        server.start()
        until(lambda: is_whole(cluster))
        if is_real:
            assert "disk low" not in run(cluster.url, "status")
            (disk / "ballast").write_bytes(bytes(100 << 20))
            until(lambda: "disk low" in run(cluster.url, "status"))
        yield shutil.disk_usage(disk).free < 1 << 40


def faults(cluster: LocalCluster) -> Iterator[str]:
    """Do one harm after the other, and say which."""
    victim = cluster.server(anyio.run(cluster.wait_ready, 30) % 3 + 1)
    victim.signal(signal.SIGSTOP)
    yield "paused"
    victim.signal(signal.SIGCONT)
    until(lambda: is_whole(cluster))
    yield "none"
    victim = cluster.server(anyio.run(cluster.wait_ready, 30) % 3 + 1)
    victim.kill()
    yield "killed"
    with full_disk(cluster, victim) as is_full:
        if is_full:
            yield "full"
        cluster.kill()
    yield "all killed"


@pytest.mark.rotating
def test_check(cluster: LocalCluster) -> None:
    assert "certificate_1=364" in run(cluster.url, "check")
    assert "for 364 more days" in run(cluster.url, "check --critical certificate=400", 2)
    assert "UNKNOWN - 'dsik=1' is not a valid threshold" in run(
        cluster.url, "check --warning dsik=1", 3
    )
    assert "UNKNOWN - No such option" in run(cluster.url, "check --warnign disk=1", 3)
    expected = {
        "paused": (1, "WARNING - 1 of the members down"),
        "none": (0, "OK"),
        "killed": (1, "WARNING - 1 of the members down"),
        "full": (1, "disk low"),
        "all killed": (2, "CRITICAL - no server answers"),
    }
    for fault in faults(cluster):
        code, text = expected[fault]
        assert text in run(cluster.url, "check", code)


@pytest.fixture
def prometheus(
    cluster: LocalCluster, request: pytest.FixtureRequest
) -> Iterator[Callable[[str], list[Any]]]:
    """Run it from the files that users get, but in a hurry; yield how to ask it."""
    folder, address = cluster.directory, f"127.0.0.1:{free_ports(1)[0]}"
    certificates.issue(folder / "certs", "client", "prometheus")
    config = yaml.safe_load((FILES / "prometheus.yml").read_text().replace("15s", "1s"))
    (job,) = config["scrape_configs"]
    job["static_configs"] = [{"targets": [address_of(cluster, one) for one in (1, 2, 3)]}]
    (folder / "prometheus.yml").write_text(yaml.safe_dump(config))
    rules = re.sub(r": (1|15)m", ": 1s", (FILES / "alerts.yml").read_text())
    for name in getattr(request, "param", ()):  # slower alerts that a test needs
        rules = re.sub(rf"(?s)({name}.*?for): 5m", r"\1: 1s", rules)
    (folder / "alerts.yml").write_text(rules)

    def query(text: str) -> list[Any]:
        with closing(HTTPConnection(address)) as connection:
            connection.request("GET", f"/api/v1/query?query={quote(text)}")
            answer = connection.getresponse()
            return list(json.load(answer)["data"]["result"]) if answer.status == 200 else []

    words = ["--config.file=prometheus.yml", "--storage.tsdb.path=series", "--web.listen-address"]
    with subprocess.Popen(["prometheus", *words, address], cwd=folder) as process:
        yield query
        process.kill()


@needs_prometheus
@pytest.mark.rotating
def test_alerts_and_dashboard(
    cluster: LocalCluster, prometheus: Callable[[str], list[Any]]
) -> None:
    def firing() -> set[str]:
        found = prometheus('ALERTS{alertstate="firing"}')
        return {one["metric"]["alertname"].removeprefix("Folkmoot") for one in found}

    panels = json.loads((FILES / "dashboard.json").read_text().replace("$job", "folkmoot"))[
        "panels"
    ]
    until(lambda: [one["title"] for one in panels if not prometheus(one["targets"][0]["expr"])], [])
    with folkmoot.sync.open(cluster.url) as client:
        queue = client.queue("mail")
        job = queue.put("bad")
        queue.obtain().fail(is_hopeless=True)
        until(firing, {"DeadLetters"})
        queue.discard(job)
    expected = {
        "paused": {"ServerDown", "MemberAway"},
        "none": set(),
        "killed": {"ServerDown", "MemberAway"},
        "full": {"DiskLow"},
        "all killed": {"ServerDown", "NoLeader"},
    }
    for fault in faults(cluster):
        until(firing, expected[fault])


@needs_prometheus
@pytest.mark.rotating
@pytest.mark.parametrize("prometheus", [("LimitNear", "CredentialEnds")], indirect=True)
def test_limit_alerts_fire_and_end_with_their_remedies(cluster, prometheus):
    def firing():
        found = prometheus('ALERTS{alertstate="firing",limit!=""}')
        return {one["metric"]["limit"] for one in found}

    certs = cluster.directory / "certs"
    folder, _ = certificates.issue(certs, "client", "shop", 5)
    run(cluster.url, "access allow shop visits write")
    run(cluster.url, "access quota shop --resources 5")
    with folkmoot.sync.open(cluster.url, tls=folder) as shop:
        for number in range(4):
            shop.counter(f"visits/{number}").add()
        until(firing, {"quota_resources", "client_certificate"})
        report = run(cluster.url, "doctor")
        assert "for 'client/shop': 4 of 5 used (80%), top prefix 'visits/'" in report
        assert report.count("`folkmoot certs issue client shop`") == 1
        assert not re.search("shop|visits", get(cluster, "/metrics", "me")[1])
        assert "lasts 4 more days" in run(cluster.url, "check --critical credentials=7", 2)
        as_shop = {"FOLKMOOT_TLS_DIRECTORY": str(folder)}
        line = "check --warning sync=none --critical limits=1"
        assert "needs admin" in run(cluster.url, line, 3, **as_shop)
        run(cluster.url, "access quota shop --resources 50")
        certificates.issue(certs, "client", "shop")
        until(firing, set())
    certificates.issue(certs, "client", "prometheus", 5)
    until(firing, {"client_certificate"})


@pytest.mark.rotating
def test_a_second_member_of_three_may_not_be_stopped(cluster: LocalCluster) -> None:
    assert "may be stopped" in run(cluster.url, "drain 2")
    assert "DO NOT stop it" in run(cluster.url, "drain 3")
