"""A command that gets no service says why, whether it opens a session or not."""

import pytest

import folkmoot.sync
from folkmoot.settings import certificates
from tests.support.cli.runner import cli
from tests.support.servers import ready_cluster

both_kinds = pytest.mark.parametrize("command", ["get m k", "status"])


def advice(command, url):
    done = cli(["--timeout", 1, *command.split()], 69, url=url)
    return done.err.splitlines()[-1]


@both_kinds
def test_the_peer_port(command):
    with ready_cluster(nodes=1) as cluster:
        url = f"folkmoot://{cluster.server(1).member.peer_address}"
        assert "use the server's client address" in advice(command, url)


@both_kinds
def test_each_mistake_with_tls(command, tmp_path):
    with ready_cluster(nodes=1, tls=True) as cluster, pytest.MonkeyPatch.context() as monkeypatch:
        ours = cluster.directory / "certs"
        certificates.make_authority(tmp_path, certificates.show(ours).cluster)
        other, _ = certificates.issue(tmp_path, "client", "stranger")
        monkeypatch.setenv("FOLKMOOT_TLS_DIRECTORY", str(other))
        assert "with the same CA" in advice(command, cluster.url)

        # The client now trusts the server, whose refusal arrives after the handshake.
        trusted = (other / "ca.crt").read_text() + (ours / "ca.crt").read_text()
        (other / "ca.crt").write_text(trusted)
        monkeypatch.setenv("FOLKMOOT_TLS_DIRECTORY", str(other.rename(tmp_path / "both")))
        assert "with the same CA" in advice(command, cluster.url)

        monkeypatch.delenv("FOLKMOOT_TLS_DIRECTORY")
        assert "certs issue client" in advice(command, f"folkmoot://{cluster.addresses[0]}")


def test_the_session_limit(monkeypatch):
    monkeypatch.setenv("FOLKMOOT_LIMITS_SESSIONS_MAX", "1")
    with ready_cluster(nodes=1) as cluster, folkmoot.sync.open(cluster.url) as first:
        first.map("m").set("k", 1)  # an unused session would be evicted
        hint = advice("get m k", cluster.url)
        assert "status --sessions" in hint
        assert "session end" in hint
