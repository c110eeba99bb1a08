"""A process outlives its first token and the servers in its URL."""

import subprocess
import sys
from contextlib import ExitStack, suppress

import httpx
import pytest
from anyio.from_thread import start_blocking_portal

import folkmoot.sync
from folkmoot import ClientConfig, Node, NodeConfig, TlsConfig
from folkmoot.cli.local.processes import plan
from folkmoot.client.session import renewal
from folkmoot.core.config import JoinConfig
from folkmoot.core.errors import NotAMember
from folkmoot.core.protocol.client_frames import hash_secret
from folkmoot.core.replica.serving.access_control import AccessControl
from folkmoot.gateway.settings import Limits
from folkmoot.settings import certificates
from tests.support.cli.runner import cli
from tests.support.gateway.harness import running
from tests.support.nodes import has_settled
from tests.support.polling import wait_until

FORKING = """
import logging, os, sys, threading, folkmoot.sync
warned = threading.Event()
def note(record):
    if "outdated" in record.msg:
        warned.set()
    return True
logging.getLogger("folkmoot.client").addFilter(note)
counter = folkmoot.sync.open().counter("visits")
print(counter.add(1), flush=True)
sys.stdin.readline()
counter.get()
warned.wait(20)  # the client checks its URL only from time to time
if not os.fork():
    print(counter.add(1, timeout=20), flush=True)
    os._exit(0)
os.wait()
"""


class Site:
    """One server with TLS, which can be replaced by one at another address."""

    def __init__(self, directory, stack):
        self.directory, self.stack, self.places = directory, stack, plan(2, 0)
        self.portal = stack.enter_context(start_blocking_portal())
        certificates.make_authority(directory, "here")
        self.root = str(certificates.issue(directory, "client", "root")[0])
        self.first = stack.enter_context(ExitStack())
        self.node = self.start(self.first, "first", self.places[0])
        self.url = f"folkmoot://{self.node.client_address}"

    def start(self, stack, name, place, **settings):
        config = NodeConfig(
            data_dir=str(self.directory / name),
            peer_address=place.peer_address,
            client_address=place.client_address,
            tls=TlsConfig(directory=str(certificates.issue(self.directory, "node", name)[0])),
            **settings,
        )
        stack.enter_context(suppress(NotAMember))
        return stack.enter_context(self.portal.wrap_async_context_manager(Node(config)))

    def move(self):
        """Replace the server, and let another cluster take its address."""
        join = JoinConfig(addresses=self.node.client_address, replaces=1)
        self.node = self.start(self.stack, "second", self.places[1], join=join)
        wait_until(lambda: self.portal.call(has_settled, self.node, [2]))
        self.first.close()
        self.start(self.stack, "stranger", self.places[0])

    def run(self, line):
        return cli(line, url=f"folkmoot://{self.node.client_address}").out.strip()


@pytest.fixture
def site(tmp_path, monkeypatch):
    with ExitStack() as stack:
        site = Site(tmp_path, stack)
        monkeypatch.setenv("FOLKMOOT_URL", site.url)
        monkeypatch.setenv("FOLKMOOT_TLS_DIRECTORY", site.root)
        yield site


@pytest.mark.skipif(sys.platform == "win32", reason="needs fork")
@pytest.mark.rotating
def test_fork_and_gateway_follow_a_moved_cluster(site):
    tokens = {name: site.run(f"token issue {name} --full-access") for name in ("busy", "quiet")}
    gateway = running(site.url, client=ClientConfig.from_environment(), limits=Limits(tokens=1))
    api = site.stack.enter_context(site.portal.wrap_async_context_manager(gateway))

    def get(name):
        url = f"{api.gateway.address}/v1/counters/visits"
        headers = {"Authorization": f"Bearer {tokens[name]}"}
        return httpx.get(url, headers=headers, trust_env=False, timeout=40)

    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen([sys.executable, "-c", FORKING], text=True, **pipes) as parent:
        assert parent.stdout.readline() == "1\n"
        assert get("busy").json()["value"] == 1
        site.move()
        out, err = parent.communicate("\n", timeout=60)
    assert (out, err.count("URL is outdated")) == ("2\n", 1), err
    assert f"in the URL: {site.node.client_address}" in err
    assert get("quiet").json()["value"] == 2
    site.run("token revoke busy")
    assert get("busy").status_code == 401


def test_renewed_token_keeps_the_session(site, monkeypatch, caplog):
    monkeypatch.setattr(renewal, "POLL_S", 0.02)
    file, digest = site.directory / "token", lambda token: hash_secret(token.encode())
    file.write_text(old := site.run("token issue app --full-access"))
    config = ClientConfig(tls=TlsConfig(directory=site.root, token_file=str(file)))
    with folkmoot.sync.open(config=config) as cluster:
        with cluster.lock("l") as held:
            sessions = site.node.server.replica.local.multiplexer.sessions
            (session,) = sessions.by_identity["client/app"]
            for mistake, logged in [
                ("", "must contain one token"),
                (old[:-1], "did not accept"),
                (
                    site.run("token issue other --full-access"),
                    "is for client/other, but this client is",
                ),
            ]:
                file.write_text(mistake)
                wait_until(lambda text=logged: text in caplog.text)
            file.write_text((new := site.run("token issue app --full-access")) + "\r\n", "utf-16")
            wait_until(lambda: session.token_hash == digest(new))
            site.run(f"token revoke {digest(old).hex()[:12]}")
            cluster.map("m").set("k", 1, fence=held)

        site.run("token revoke app")
        wait_until(lambda: not cluster.session_remaining())
        with pytest.raises(folkmoot.PermissionDenied):
            cluster.map("m").get("k")
        file.write_text(site.run("token issue app --full-access"))
        cluster.wait_ready(30)
        assert cluster.map("m").get("k") == 1
    assert old[5:-1] not in caplog.text


@pytest.mark.slow
@pytest.mark.rotating
def test_a_session_lost_to_an_expired_token_names_the_token(site, monkeypatch):
    file = site.directory / "token"
    file.write_text(site.run("token issue app --full-access"))
    tls = TlsConfig(directory=site.root, token_file=str(file))
    with folkmoot.sync.open(config=ClientConfig(tls=tls, session_timeout_s=2)) as cluster:
        counter = cluster.counter("c")
        counter.add()
        monkeypatch.setattr(AccessControl, "_unix_s", lambda _: 1e12)
        with pytest.raises(folkmoot.FolkmootError, match=r"heartbeat.*token .* expired"):
            wait_until(lambda: not counter.add())


def test_a_token_in_the_wrong_place_is_never_printed_or_stored(site, monkeypatch):
    token, kept = (
        site.run("token issue app --full-access"),
        site.run("token issue app --full-access"),
    )
    secret = token.partition(":")[2]
    lines = ["token issue {}", "access deny {} '*'", "access quota {} --rate 5", "token {}"]
    lines += ["token revoke {}0", f"token revoke {secret}", "--url {} ls", "--config {} ls"]
    results = [cli(line.format(token), None) for line in (*lines, "certs issue client {}")]
    for name in ("TLS_TOKEN_FILE", "TLS_DIRECTORY", "URL"):
        with monkeypatch.context() as patch:
            patch.setenv(f"FOLKMOOT_{name}", token)
            results.append(cli("ls", None))
            assert secret[:16] not in str(cli("config show", None))
    assert not [one for one in results if not one.code or secret[:16] in one.out + one.err]
    with (
        folkmoot.sync.open(
            config=ClientConfig(name=token, tls=TlsConfig(directory=site.root))
        ) as named,
        named.lock("l"),
    ):
        assert "here:(hidden)" in site.run("locks")
    assert secret[:16] not in site.run(f"token revoke 'Bearer {token}'")
    assert site.run("token ls").split()[::3] == [hash_secret(kept.encode()).hex()[:12]]
    files = [one for one in site.directory.rglob("*") if one.is_file()]
    assert not [one for one in files if secret.encode() in one.read_bytes()]


def test_gateway_reports_and_remembers_a_refusal(site, monkeypatch):
    first, second, other = (
        site.run(f"token issue {name} --full-access") for name in ("shop", "shop", "billing")
    )
    site.run("access quota shop --sessions 1")
    limits = Limits(unverified_tokens=1)
    gateway = running(site.url, client=ClientConfig.from_environment(), limits=limits)
    api = site.stack.enter_context(site.portal.wrap_async_context_manager(gateway))

    def status(token):
        url, headers = f"{api.gateway.address}/v1/counters/c", {"Authorization": f"Bearer {token}"}
        return httpx.get(url, headers=headers, trust_env=False, timeout=40).status_code

    assert [*map(status, (first, second, other))] == [200, 429, 200]
    site.run("access quota shop --sessions 2")
    for remembered_s, expected in ((600, 429), (0, 200)):
        monkeypatch.setattr("folkmoot.gateway.clients.REFUSED_S", remembered_s)
        assert status(second) == expected


@pytest.mark.parametrize("mode", ["", "--missing", "--replace"])
@pytest.mark.rotating
def test_export_and_import_wait_for_a_rate_quota(site, monkeypatch, mode):
    with folkmoot.sync.open() as cluster:
        cluster.map("a/map").set_many({"x": 1, "y": 2, "z": 3})
        cluster.tree("a/tree").create("/x/y/z", 1, parents=True)
        cluster.list("a/list").extend([1, 2])
        cluster.counter("a/counter", bounds=(0, 9)).add(2)
    expected, file = site.run("export --prefix a/"), site.directory / "export"
    file.write_text(expected)
    site.run("resource delete --prefix a/ --yes")
    refusals = {}

    def refuse_every_other(self, connection, count, now):
        refusals[connection] = not refusals.get(connection)
        text = "client/root has a quota of 1 operations a second: try again in 0.01 s"
        return folkmoot.LimitExceeded(text) if refusals[connection] else None

    with folkmoot.sync.open() as dashboard, dashboard.counter("a/counter").watch():
        site.run("access quota root --rate 1000")
        monkeypatch.setattr(AccessControl, "spend", refuse_every_other)
        monkeypatch.setattr("folkmoot.client.session.retry.FIRST_DELAY_S", 0.001)
        for line in f"import {file.as_posix()} {mode}", "watch a/map --initial --count 1":
            assert cli(line).err.count("waiting for a rate quota") == 1
        assert site.run("export --prefix a/") == expected
        assert not cli("--json ls").err
        assert "operations a second" in cli("get a/map x", None).err
