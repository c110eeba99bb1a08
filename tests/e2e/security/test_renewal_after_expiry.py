"""`server --check` and the manual's renewal, after the servers' certificates have expired."""

import shutil
from pathlib import Path

import anyio
import pytest

from folkmoot.cli.common.members import Unanswered
from folkmoot.core.diagnostics.obstacles import Obstacle, with_obstacle
from folkmoot.core.errors import ConnectionLost
from folkmoot.server.conversation import Dropped
from folkmoot.settings import certificates
from tests.support.cli.runner import cli
from tests.support.polling import wait_until
from tests.support.servers import ready_cluster

LASTS_DAYS = 4 / 86_400


@pytest.mark.parametrize("nodes", [1, pytest.param(3, marks=pytest.mark.rotating)])
def test_only_a_certificate_from_a_trusted_ca_passes_the_check(nodes, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with ready_cluster(nodes=nodes, tls=True) as cluster:
        installed, numbers = cluster.directory / "certs", range(1, nodes + 1)

        def check(number, authority, code=0):
            folder, _ = certificates.issue(Path(authority), "node", str(number))
            config = cluster.server(number).config_path
            words = "server", "--check", "--config", config, "--tls", folder, "--timeout", 30
            return cli(words, code).text

        def expired_servers():
            return cli("status", None, url=cluster.url).err.count("certificate has expired")

        shutil.copytree(installed, "ours")
        certificates.make_authority(Path("other"), certificates.show(installed).cluster)
        for number in numbers:
            certificates.issue(installed, "node", str(number), LASTS_DAYS)
        wait_until(lambda: expired_servers() == nodes, interval_s=0.2)
        for command in ("status", "--timeout 1 get m k"):
            assert "renew the server's certificate" in cli(command, 69, url=cluster.url).err

        assert "not signed by an authority" in check(1, "other", 73)
        # To replace an expired CA, the new directory trusts both.
        Path("other/ca.crt").write_text(
            Path("other/ca.crt").read_text() + Path("ours/ca.crt").read_text()
        )
        assert "no server could verify this certificate" in check(1, "other")
        for number in numbers:
            assert ("no server could verify" in check(number, "ours")) == (number == 1)
            shutil.copytree(f"ours/node-{number}", installed / f"node-{number}", dirs_exist_ok=True)
        anyio.run(cluster.wait_ready, 30)
        cli("set m k v", url=cluster.url)
        assert "not accept" in check(1, "other", 73), "a renewed server can refuse it again"


def lost(obstacle):
    return with_obstacle(ConnectionLost(), obstacle)


@pytest.mark.parametrize(
    ("causes", "is_refused"),
    [
        ([lost(Obstacle.SERVER_EXPIRED), ConnectionLost()], False),
        ([lost(Obstacle.SERVER_EXPIRED), lost(Obstacle.TLS_FAILED)], True),
        ([lost(Obstacle.TLS_FAILED)], True),
        ([Dropped()], True),  # in TLS 1.3, the refusal can arrive after the first write
        ([ConnectionLost("closed-beta:1: Connection refused")], False),
    ],
)
def test_only_the_other_sides_expiry_is_excused(causes, is_refused):
    error = Unanswered("no server answers")
    error.causes = causes
    assert error.is_refused == is_refused
