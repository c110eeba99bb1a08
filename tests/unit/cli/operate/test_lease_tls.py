"""Leases on a server with TLS, tokens, rules and quotas."""

import json

import pytest
from anyio.from_thread import start_blocking_portal

from folkmoot import Node, NodeConfig, TlsConfig
from folkmoot.cli.local.processes import plan
from folkmoot.settings import certificates
from tests.support.cli.runner import cli


@pytest.fixture
def run(tmp_path, monkeypatch):
    """Return a function that runs a command as the administrator, or with a token."""
    certificates.make_authority(tmp_path, "here")
    certificates.issue(tmp_path, "node", "1")
    root, _ = certificates.issue(tmp_path, "client", "root")
    (member,) = plan(1, 0)
    monkeypatch.setenv("FOLKMOOT_URL", f"folkmoot://{member.client_address}")
    monkeypatch.setenv("FOLKMOOT_TLS_DIRECTORY", str(root))

    def run(line, token=None, code=0):
        with monkeypatch.context() as patch:
            if token:
                patch.setenv("FOLKMOOT_TLS_TOKEN", token)
            done = cli(line, code)
        return (done.err if code else done.out).strip()

    node = Node(NodeConfig(members=(member,), tls=TlsConfig(directory=f"{tmp_path}/node-1")))
    with start_blocking_portal() as portal, portal.wrap_async_context_manager(node):
        run("access on")
        yield run


@pytest.mark.slow
def test_a_lease_belongs_to_an_identity(run):
    run("access allow ann x lock")
    others = "--sessions 9 --resources 9 --bytes 1MB --watches 9 --rate 900"
    assert run(f"access quota ann {others} --leases 1").endswith("leases\t0\t1")
    old = run("token issue ann")
    lease_id, foreign = run("lease create --ttl 600", old), run("lease create --ttl 600")
    number = lease_id.split("-")[1]
    fencing_token = run(f"lock x --lease {lease_id}", old)
    assert "quota of 1 leases" in run("lease create --ttl 600", old, 1)

    run("token revoke ann")
    new = run("token issue ann")
    run(f"lease renew {lease_id}", old, 77)
    assert run(f"lock x --lease {lease_id}", new) == fencing_token
    assert "another identity" in run(f"lease revoke {foreign}", new, 77)
    for line in f"lease revoke {number}", f"lease show {number}", "unlock x":
        run(line, new, 77)
    for token, count in (new, 1), (None, 2):
        assert len(run("lease ls", token).splitlines()) == count
        assert json.loads(run("status --json", token))["leases"] == count
    assert run(f"unlock x --lease {lease_id}", new) == fencing_token
