"""Run commands in this process, against a server in another thread."""

import io
import sys
from unittest import mock

import pytest
from anyio.from_thread import start_blocking_portal

import folkmoot.sync
from folkmoot import Node, NodeConfig
from folkmoot.cli.common import members
from folkmoot.cli.local.processes import free_ports
from folkmoot.core.replica.membership import lifecycle
from tests.support.cli.runner import cli


@pytest.fixture(scope="module")
def server_url():
    client, peer = (f"127.0.0.1:{port}" for port in free_ports(2))
    node = Node(NodeConfig(client_address=client, peer_address=peer))
    with (
        mock.patch.object(lifecycle, "ALONE_S", 0),  # no earlier cluster can claim it
        start_blocking_portal() as portal,
        portal.wrap_async_context_manager(node),
    ):
        yield f"folkmoot://{node.client_address}"


@pytest.fixture(autouse=True)
def _patient_commands(request, monkeypatch):
    """Commands give a member 1 or 2 s to answer, which the server can miss on a busy host."""
    ask = members.ask

    def ask_patiently(*args, timeout_s, **options):
        return ask(*args, timeout_s=max(timeout_s, 30), **options)

    if "server_url" in request.fixturenames:
        monkeypatch.setattr(members, "ask", ask_patiently)


@pytest.fixture
def application(server_url):
    with folkmoot.sync.open(server_url) as cluster:
        yield cluster
        for resource in cluster.resources():
            cluster.delete(resource.name)


@pytest.fixture
def shell(server_url, application, capsys, monkeypatch, tmp_path):
    """Return a function that runs a command and returns its output, or its expected error."""
    monkeypatch.chdir(tmp_path)

    def run(line, code=0, stdin=b""):
        data = stdin.encode() if isinstance(stdin, str) else stdin
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(data)))
        done = cli(line, code, url=server_url, capture=capsys)
        run.stderr = done.err
        return (done.err if code else done.out).removesuffix("\n")

    return run
