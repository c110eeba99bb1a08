"""Only `lease create` shows a lease's secret."""

import base64
import json
import logging
import shlex
from pathlib import Path

import pytest
from anyio.from_thread import start_blocking_portal
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from folkmoot import AdminConfig, Node, NodeConfig
from folkmoot.cli import app
from folkmoot.cli.local.processes import free_ports
from folkmoot.core.config import AuditConfig
from folkmoot.core.state.access.policy import LOCAL
from folkmoot.server.admin import metrics
from folkmoot.server.admin.questions import Caller, Conversation
from tests.support.console import ask

ONLINE = """
    lock x --lease ID | lock x --lease env true | elect e --lease ID | semaphore s --lease ID
    lease renew ID | lease ls | lease show NUMBER | session show NUMBER | status | status --sessions
    ls | locks | locks --graph | inspect x | explain x | config show | debug report.json
    lease renew IDx | lease renew CUT | lease renew SECRET | lease revoke SECRET | lease revoke CUT
    lease ID | lease show ID | lease ls ID | lease renew ID ID | lease renew --ttl ID | ID | --ID
    lease create --ttl 5 --label ID | lock ID | lock x ID | lock x --timeout ID true
    lock x --leese=ID true | session end ID | --config ID status
    unlock e --lease ID | snapshot save backup --force | lease revoke ID
    lease renew ID | explain x
"""
AS_RESOURCE_NAME = "unlock ID | explain ID | keys ID"
OFFLINE = """
    log inspect data --entries --values | log replay data --until 8 inspect x | log check data
    snapshot inspect backup | log inspect ID
"""


async def scrape(node):
    with Conversation(node.server, Caller(LOCAL)) as connection:
        return metrics.render(await connection.ask("metrics"))


@pytest.mark.slow
def test_nothing_else_shows_the_secret(tmp_path, monkeypatch, capfd, caplog):
    monkeypatch.chdir(tmp_path)
    caplog.set_level(logging.DEBUG, "folkmoot")
    spans, provider = InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(spans))
    monkeypatch.setattr(trace, "_TRACER_PROVIDER", provider)
    client, peer = (f"127.0.0.1:{port}" for port in free_ports(2))
    monkeypatch.setenv("FOLKMOOT_URL", f"folkmoot://{client}")
    monkeypatch.setenv("FOLKMOOT_HISTORY", "history.jsonl")
    config = NodeConfig(
        data_dir="data",
        client_address=client,
        peer_address=peer,
        admin=AdminConfig(anonymous_actions=True),
        audit=AuditConfig(directory="audit"),
    )
    shown = {}

    def sweep(lines):
        for line in lines.strip().replace("\n", "|").split("|"):
            typed = line.replace("ID", lease_id).replace("CUT", lease_id[:-1])
            words = shlex.split(typed.replace("SECRET", secret).replace("NUMBER", number))
            for option in "--debug", "--json":
                app.run([option, *words])
                shown[f"{option} {line.strip()}"] = "".join(capfd.readouterr())

    with start_blocking_portal() as portal, portal.wrap_async_context_manager(Node(config)) as node:
        assert app.run(["lease", "create", "--ttl", "600"]) == 0
        lease_id = capfd.readouterr().out.strip()
        _, number, secret = lease_id.split("-")
        monkeypatch.setenv("FOLKMOOT_LEASE", lease_id)
        sweep("lock x --lease ID")
        for view in "cluster", "overview", "leases", f"lease?id={number}", "resource?name=x":
            shown[view] = str(portal.call(ask, node, f"GET /page/{view}"))
        shown["bad request"] = portal.call(ask, node, f"GET /page/lease?id={lease_id}", 400)
        shown["metrics"] = portal.call(scrape, node)
        sweep(ONLINE)
        shown["spans"] = "".join(one.to_json() for one in spans.get_finished_spans())
        monkeypatch.delenv("FOLKMOOT_HISTORY")  # like spans, it records the names of resources
        sweep(AS_RESOURCE_NAME)
    sweep(OFFLINE)
    shown["log"] = caplog.text + "".join(str(vars(one)) for one in caplog.records)
    files = [one for one in Path().rglob("*") if one.is_file()]
    shown |= {str(one): one.read_bytes().decode("latin-1") for one in files}

    audited = [json.loads(one) for one in shown["audit/clients.jsonl"].splitlines()]
    events = [one["event"] for one in audited if one.get("lease") == int(number)]
    assert events == ["lease created", "lease ended"]
    assert all(shown[one] for one in ("log", "spans", "history.jsonl", "report.json", "backup"))
    assert f"lease-{number}-(hidden)" in shown["--debug lease show ID"]
    raw = bytes.fromhex(secret)
    forms = secret[:16], raw.decode("latin-1"), base64.b64encode(raw).decode(), repr(raw)[2:-1]
    assert [where for where, text in shown.items() if any(form in text for form in forms)] == []
