"""The manual's way to erase deleted data leaves none in the backup or the restored directory."""

import json
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
from anyio.from_thread import start_blocking_portal

import folkmoot.sync
from folkmoot import Node, NodeConfig
from folkmoot.cli.local.processes import free_ports
from folkmoot.primitives.maps import _map_compaction
from folkmoot.server.storage.disk.scratch_copy import OverlayFiles
from tests.support.cli.runner import cli

LIVE = {f"customer {number}": "x" * 100 for number in range(200)}


@pytest.fixture
def server(tmp_path, monkeypatch):
    """Yield a client, its URL, and a function that stops both the client and the server."""
    monkeypatch.chdir(tmp_path)
    peer, client = (f"127.0.0.1:{port}" for port in free_ports(2))
    node = Node(NodeConfig(data_dir="data", peer_address=peer, client_address=client))
    url = f"folkmoot://{client}"
    with start_blocking_portal() as portal, ExitStack() as stack:
        stack.enter_context(portal.wrap_async_context_manager(node))
        yield stack.enter_context(folkmoot.sync.open(url)), url, stack.close


def has_secret(*paths):
    return any(b"secret" in path.read_bytes() for path in map(Path, paths) if path.is_file())


@pytest.mark.parametrize("source", ["", "--data data"])
def test_deleted_data_is_erased(server, source):
    cluster, url, stop = server
    customers, jobs = cluster.map("customers"), cluster.queue("jobs", attempts=1)
    customers.set_many({"secret key": "secret", "kept expiry": "secret", **LIVE}, ttl=3600)
    customers.set("overwritten", "secret")
    cluster.map("secret map").set("key", "secret")
    cluster.value("value").set("secret")
    cluster.list("list").append("secret")
    cluster.set("set").add("secret")
    jobs.put("secret")
    jobs.put("secret dead letter")
    cluster.map("history", history=10).set("key", "secret")
    cluster.topic("topic").publish("secret")
    cli("snapshot save earlier.fm --keep-deleted", url=url)
    customers.delete("secret key")
    customers.modify("kept expiry", lambda _: 1)
    customers.set("overwritten", 2)
    cluster.delete("secret map")
    cluster.value("value").set(3)
    cluster.list("list").clear()
    cluster.set("set").clear()
    with jobs.take():
        pass
    with suppress(KeyError), jobs.take():
        raise KeyError
    assert jobs.discard() == 1
    cluster.map("history").delete("key")
    cluster.map("history").configure(history=0)
    cluster.delete("topic")
    cluster.close()  # a session keeps the results that its client has not acknowledged
    if source:
        stop()
    cli(f"snapshot save usual.fm --keep-deleted {source}", url=url)
    assert has_secret("usual.fm")
    saved = cli(f"snapshot save clean.fm --json {source}", url=url)
    assert json.loads(saved.out)["erased"]
    cli("snapshot restore clean.fm --no-successor --embedded --data-dir new")
    assert not has_secret("clean.fm", *Path("new").rglob("*"))
    with folkmoot.sync.open("./new") as restored:
        assert dict(restored.map("customers").items()) == {
            "kept expiry": 1,
            "overwritten": 2,
            **LIVE,
        }
    exported = cli("export customers --backup clean.fm").out.splitlines()
    assert sum('"ttl"' in line for line in exported) == len(LIVE) + 1


def test_deleted_data_that_an_earlier_release_kept_is_erased_or_reported(server, monkeypatch):
    cluster, url, stop = server
    with monkeypatch.context() as patch:
        patch.setattr(_map_compaction, "_blanked", lambda values, _: values)
        cluster.map("customers").set_many({"ann": "secret", **LIVE})
        cluster.map("customers").delete("ann")
        cli("snapshot save earlier.fm --keep-deleted", url=url)
        stop()
    with monkeypatch.context() as patch:
        patch.setattr(OverlayFiles, "free_bytes", lambda _: 30_000)
        saved = cli("snapshot save full.fm --data data")
    assert "may still contain deleted data" in saved.err
    assert has_secret("full.fm")
    assert "deleted data:" not in cli("snapshot save clean.fm --data data").err
    assert not has_secret("clean.fm")
