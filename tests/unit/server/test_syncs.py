"""A server's syncs reach the operating system, and a failed one leaves the outcome unknown."""

import errno
import os
import sys

import pytest

import folkmoot
import folkmoot.sync
from folkmoot.client.client import Client
from folkmoot.primitives.data.counter import Counter
from folkmoot.runtime.system import disk

pytestmark = pytest.mark.real_time

CONFIG = folkmoot.ClientConfig(session_timeout_s=60)
on_linux = pytest.mark.skipif(sys.platform != "linux", reason="other systems use other calls")
each_failure = pytest.mark.parametrize(
    ("code", "kind"), [(errno.ENOSPC, folkmoot.StorageFull), (errno.EIO, folkmoot.StorageError)]
)


@pytest.fixture
def synced(monkeypatch):
    """Map each path to the bytes or names that it had at its last sync."""
    found = {}

    def record(descriptor):
        path = os.readlink(f"/proc/self/fd/{descriptor}")
        found[path] = os.listdir(path) if os.path.isdir(path) else os.pread(descriptor, 1 << 16, 0)

    monkeypatch.setattr(os, "fdatasync", record)
    monkeypatch.setattr(os, "fsync", record)
    return found


@on_linux
def test_a_write_reaches_the_systems_sync_before_it_is_acknowledged(tmp_path, synced):
    with folkmoot.sync.open(tmp_path, config=CONFIG) as cluster:
        for number in range(20):
            cluster.map("stock").set("pears", value := f"value {number}.")
            assert value.encode() in synced[f"{tmp_path}/log/0000000001.seg"]
        assert synced[f"{tmp_path}/hard_state"] == (tmp_path / "hard_state").read_bytes()
        assert synced[f"{tmp_path}/MANIFEST.new"] == (tmp_path / "MANIFEST").read_bytes()


@on_linux
def test_new_names_reach_the_systems_sync_before_a_write_is_acknowledged(tmp_path, synced):
    with folkmoot.sync.open(tmp_path / "data", config=CONFIG) as cluster:
        cluster.counter("paid").add()
        for name in "", "MANIFEST", "hard_state", "log", "log/0000000001.seg":
            path = tmp_path / "data" / name
            assert path.name in synced[str(path.parent)]


def fail_syncs(monkeypatch, code):
    def fail(_descriptor):
        raise OSError(code, os.strerror(code))

    monkeypatch.setattr(disk, "sync_data", fail)


@each_failure
@pytest.mark.parametrize("owner", ["cluster", "node"])
@pytest.mark.heavy
async def test_closing_keeps_an_outcome_unknown(tmp_path, monkeypatch, owner, code, kind):
    async def pay(counter):
        await counter.add(1)
        fail_syncs(monkeypatch, code)
        await counter.add(100)

    async def with_cluster():
        async with folkmoot.open(tmp_path, config=CONFIG) as cluster:
            await pay(cluster.counter("paid"))

    async def with_node():
        async with (
            folkmoot.Node(folkmoot.NodeConfig(data_dir=str(tmp_path))) as node,
            Client([node.client_address], node.transport, CONFIG) as client,
        ):
            await pay(Counter(client.resource("paid", "counter")))

    with pytest.raises(kind) as caught:
        await (with_node if owner == "node" else with_cluster)()
    assert (caught.type, caught.value.applied) == (kind, "maybe")


@each_failure
def test_closing_a_blocking_cluster_keeps_an_outcome_unknown(tmp_path, monkeypatch, code, kind):
    def pay():
        with folkmoot.sync.open(tmp_path, config=CONFIG) as cluster:
            cluster.counter("paid").add(1)
            fail_syncs(monkeypatch, code)
            cluster.counter("paid").add(100)

    with pytest.raises(kind) as caught:
        pay()
    assert (caught.type, caught.value.applied) == (kind, "maybe")


async def test_a_failed_start_has_applied_nothing(tmp_path, monkeypatch):
    fail_syncs(monkeypatch, errno.EIO)
    with pytest.raises(folkmoot.StorageError) as caught:
        await folkmoot.open(tmp_path).start()
    assert caught.value.applied == "no"
