"""A file system whose locks do not work is refused, unless one machine alone uses the volume."""

import os
from pathlib import Path

import pytest

import folkmoot
import folkmoot.sync
from folkmoot.cli.local import processes
from folkmoot.runtime.system import volumes
from folkmoot.shared.standalone import StandaloneNode
from tests.support.cli.in_process import plant
from tests.support.cli.runner import cli

VARIABLE = "FOLKMOOT_STORAGE_EXCLUSIVE_VOLUME"
ADDRESS = "--address 127.0.0.1:{},127.0.0.1:{}"


@pytest.fixture
def mount(tmp_path, monkeypatch):
    """Return a function that gives the empty directory ./volume a type of file system."""
    monkeypatch.chdir(tmp_path)
    (path := tmp_path.resolve() / "volume").mkdir()
    return lambda kind: monkeypatch.setattr(volumes, "_mounts", lambda: [(str(path), kind)])


@pytest.mark.parametrize("url", ["./volume", "./volume/new", "shared://./volume/new"])
@pytest.mark.parametrize(
    "kind", ["fakeowner", "virtiofs", "nfs4", "smbfs", "fuse.juicefs", "fuse", "fuse.prl_fsd"]
)
def test_opening_is_refused_before_anything_is_written(mount, url, kind):
    mount(kind)
    with pytest.raises(folkmoot.StorageError, match=f"{kind}.*named volume.*{VARIABLE}=true"):
        folkmoot.sync.open(url).start()
    assert not any(Path("volume").iterdir())


@pytest.mark.parametrize("kind", ["ext4", "overlay", "fuse.fuse-overlayfs"])
def test_a_local_file_system_opens(mount, kind):
    mount(kind)
    assert [plant("volume"), plant("volume")] == [None, "planted-value"]


@pytest.mark.parametrize(
    "url", ["./volume", pytest.param("shared://./volume", marks=pytest.mark.slow)]
)
def test_the_variable_allows_an_exclusive_volume(mount, monkeypatch, url):
    mount("virtiofs")
    for text, error in ("maybe", folkmoot.ConfigError), ("false", folkmoot.StorageError):
        monkeypatch.setenv(VARIABLE, text)
        with pytest.raises(error, match=r"(?i)exclusive_volume"):
            folkmoot.sync.open(url).start()
    monkeypatch.setenv(VARIABLE, "true")
    with folkmoot.sync.open(url) as cluster:
        assert cluster.counter("runs").add() == 1


@pytest.mark.real_time
@pytest.mark.parametrize("kind", [folkmoot.Node, StandaloneNode])
async def test_a_server_needs_the_setting(mount, kind, caplog):
    def node(**storage):
        peer, client = (f"127.0.0.1:{port}" for port in processes.free_ports(2))
        config = folkmoot.NodeConfig(
            data_dir="volume",
            peer_address=peer,
            client_address=client,
            peer_listen=peer,
            client_listen=client,
            storage=folkmoot.StorageConfig(**storage),
        )
        return kind(config, machines=())

    mount("virtiofs")
    with pytest.raises(folkmoot.StorageError, match="named volume"):
        async with node():
            pass
    assert not os.listdir("volume")
    async with node(exclusive_volume=True):
        assert "MANIFEST" in os.listdir("volume")
    assert "TCP only" not in caplog.text


def test_the_check_of_a_server_agrees_with_its_start(mount):
    mount("nfs4")
    check = f"server --check --create --data-dir volume {ADDRESS.format(*processes.free_ports(2))}"
    assert "named volume" in cli(check, None).err
    assert "is valid" in cli(f"{check} --set storage.exclusive_volume=true").out


def test_the_data_can_be_saved_and_moved_but_not_changed_in_place(mount):
    plant("volume/data")
    mount("fakeowner")
    recover = f"recover volume/data --force-new-cluster --no-successor --yes {ADDRESS}"
    assert "named volume" in cli(recover.format(*processes.free_ports(2)), None).err
    cli("snapshot save volume/backup --data volume/data")
    cli("snapshot restore volume/backup --embedded --data-dir local --after volume/data")
    assert plant("local") == "planted-value"
