"""A restored cluster has the replicated limits of the cluster that was saved."""

import tarfile

import anyio
import pytest

import folkmoot
from folkmoot.core.snapshot.bootstrap import Bootstrap
from folkmoot.server.storage.backups.live_copy import current_manifest
from folkmoot.server.storage.disk.files import DirectoryFiles
from tests import ROOT
from tests.support.cli.in_process import plant
from tests.support.cli.runner import cli

RESTORE = "snapshot restore backup --embedded --no-successor --data-dir"
LIMITS = {"value_bytes_max": 2_000_000, "key_bytes_max": 9000, "sessions_max": 77}


@pytest.fixture(autouse=True)
def _backup(tmp_path, monkeypatch):
    async def create():
        limits = folkmoot.LimitsConfig(**LIMITS, frame_bytes_max=4 << 20)
        async with folkmoot.Node(folkmoot.NodeConfig(data_dir="data", limits=limits)):
            pass

    monkeypatch.chdir(tmp_path)
    anyio.run(create)
    plant("data")
    cli("snapshot save backup --data data")


def limits_of(directory):
    stored = Bootstrap.decode(current_manifest(DirectoryFiles(directory)).bootstrap).limits
    return {name: stored[name] for name in LIMITS}


def test_a_restore_keeps_the_limits():
    assert "limits" not in cli(f"{RESTORE} new").err
    assert limits_of("new") == LIMITS


@pytest.mark.slow
def test_a_running_servers_backup_has_the_limits():
    cli("--url shared://./data snapshot save backup --force")
    cli(f"{RESTORE} new")
    assert limits_of("new") == LIMITS


@pytest.mark.heavy
@pytest.mark.parametrize("source", ["flag", "environment", "file"])
def test_a_setting_changes_one_limit_even_to_its_default(source, monkeypatch, tmp_path):
    (tmp_path / "node.toml").write_text("limits.key_bytes_max = 4096")
    options = {"flag": "--set limits.key_bytes_max=4096", "file": "--config node.toml"}
    with monkeypatch.context() as patch:
        if source == "environment":
            patch.setenv("FOLKMOOT_LIMITS_KEY_BYTES_MAX", "4096")
        notices = cli(f"{RESTORE} new {options.get(source, '')}").err
    assert "limits.key_bytes_max changes from 9000 to 4096" in notices
    cli("snapshot save backup --data new --force")
    cli(f"{RESTORE} newer")
    assert limits_of("new") == limits_of("newer") == LIMITS | {"key_bytes_max": 4096}


@pytest.mark.heavy
def test_a_frame_limit_that_is_too_small_for_the_backup_is_refused(tmp_path):
    error = cli(f"{RESTORE} new --set limits.frame_bytes_max=1500000", code=2).err
    assert "frame_bytes_max" in error
    assert not (tmp_path / "new").exists()


@pytest.mark.heavy
def test_a_backup_from_before_level_9_is_reported(tmp_path):
    with tarfile.open(ROOT / "tests/data/releases/0.9.3.tar.xz") as archive:
        (tmp_path / "backup").write_bytes(archive.extractfile("./one/backup.fm").read())
    notices = cli(f"{RESTORE} new --machine tests.releases.old_data:Tally").err
    assert "does not record its cluster's limits" in notices
