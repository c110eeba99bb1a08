"""A used directory leaves little for the next start, however briefly its servers have lived."""

import json
import os
import shutil
import signal
from contextlib import contextmanager

import pytest

import folkmoot.sync
from folkmoot.core.config import StorageConfig
from folkmoot.core.protocol.replay_cost import replay_limit_us
from folkmoot.core.snapshot.compaction_policy import CompactionPolicy
from folkmoot.server.member_loop import MemberLoop
from folkmoot.server.storage.backups.live_copy import current_manifest
from folkmoot.server.storage.disk.files import DirectoryFiles
from tests.support.cli.runner import cli
from tests.support.core.shelf import Shelf
from tests.support.polling import wait_until
from tests.support.sampling import scaled


@pytest.fixture
def data(tmp_path):
    return tmp_path / "data"


def take_locks(cluster, count):
    for number in range(count):
        with cluster.lock(f"invoice/{number}"):
            pass


def rewrite_prices(cluster):
    for page in range(8):
        cluster.map("prices").set_many({f"{page}/{n}": "x" * 6000 for n in range(50)})


def storage(cluster):
    return cluster.status()["storage"]


def uncompacted_bytes(data):
    manifest = current_manifest(DirectoryFiles(data)).without_retained_log()
    active = (data / f"log/{manifest.segments[-1].segment_id:010d}.seg").read_bytes()
    return sum(one.end for one in manifest.segments) + len(active.rstrip(b"\0"))


@pytest.mark.parametrize("scheme", ["", "shared://"])
def test_a_start_reads_little_log_after_a_close_or_a_kill(data, scheme):
    with folkmoot.sync.open(f"{scheme}{data}") as cluster:
        take_locks(cluster, 1000)
        wait_until(lambda: (now := storage(cluster))["last_index"] - now["first_index"] < 2400)
    with folkmoot.sync.open(f"{scheme}{data}") as cluster:
        assert storage(cluster)["recovered"]["batches"] < 300


def test_a_close_with_nothing_due_compacts_nothing(data):
    with folkmoot.sync.open(data) as cluster:
        take_locks(cluster, 20)
    assert current_manifest(DirectoryFiles(data)).compaction.index == 0


@pytest.mark.parametrize(
    ("settings", "has_custom_machines", "limit_us"),
    [
        ({}, False, 100_000),
        ({}, True, None),
        ({"compaction_log_bytes": 1 << 30}, False, None),
        ({"segment_bytes": 16 << 20}, False, None),
        ({"compaction_log_bytes": 1 << 30, "compaction_replay_s": 2}, True, 2_000_000),
    ],
)
def test_early_compaction_is_automatic_only_by_default(settings, has_custom_machines, limit_us):
    config = StorageConfig(**settings)
    assert replay_limit_us(config, has_custom_machines=has_custom_machines) == limit_us


def test_a_store_with_custom_machines_compacts_no_sooner(data):
    with folkmoot.sync.open(data, machines=[Shelf]) as cluster:
        take_locks(cluster, 800)
        for _ in range(3):  # more than the threshold, but less than a segment
            rewrite_prices(cluster)
    assert current_manifest(DirectoryFiles(data)).compaction.index == 0


@contextmanager
def as_if_killed(monkeypatch):
    """Let a server that has started make no further progress with its compaction."""
    with monkeypatch.context() as patch:

        def freeze_upkeep():
            patch.setattr(CompactionPolicy, "maybe_start", lambda self: None)
            patch.setattr(MemberLoop, "may_stop", lambda self, now: True)

        yield freeze_upkeep


@pytest.mark.parametrize("machines", [[], [Shelf]], ids=["built-in", "custom"])
@pytest.mark.parametrize("end", ["closed", "killed"])
@pytest.mark.rotating
def test_the_log_stays_bounded_through_many_short_runs_of_a_server(
    data, machines, end, monkeypatch
):
    monkeypatch.setattr("folkmoot.server.housekeeping.Pace.pause_s", lambda *_: 0.2)
    for _ in range(12):
        with (
            as_if_killed(monkeypatch) as freeze_upkeep,
            folkmoot.sync.open(data, machines=machines) as cluster,
        ):
            if end == "killed":
                freeze_upkeep()
            rewrite_prices(cluster)
        assert uncompacted_bytes(data) < 2 * StorageConfig().segment_bytes


@pytest.mark.parametrize("machines", [[], [Shelf]], ids=["built-in", "custom"])
def test_encrypted_starts_add_no_files(data, machines, tmp_path, monkeypatch):
    cli(["keyring", "init", tmp_path / "keys"])
    monkeypatch.setenv("FOLKMOOT_STORAGE_KEYRING", str(tmp_path / "keys"))
    for run in range(1, 9):
        with folkmoot.sync.open(data, machines=machines) as cluster:
            assert storage(cluster)["key"]
            assert cluster.counter("runs").add(1) == run
    assert len(os.listdir(data / "log")) == 1


def test_killed_scripts_finish_encrypting_a_directory(data, tmp_path, monkeypatch):
    monkeypatch.setattr("folkmoot.server.housekeeping.Pace.pause_s", lambda *_: 0.2)
    with folkmoot.sync.open(data) as cluster:
        rewrite_prices(cluster)
    cli(["keyring", "init", tmp_path / "keys"])
    monkeypatch.setenv("FOLKMOOT_STORAGE_KEYRING", str(tmp_path / "keys"))
    with as_if_killed(monkeypatch) as freeze_upkeep, folkmoot.sync.open(data) as cluster:
        freeze_upkeep()
        cluster.counter("runs").add(1)
    assert [path for path in data.glob("*/*") if b"x" * 100 in path.read_bytes()] == []


def test_a_map_of_several_pages_is_read_from_the_past(data):
    with folkmoot.sync.open(data) as cluster:
        rewrite_prices(cluster)
        cluster.map("large").set_many(dict.fromkeys("abcde", "x" * 200_000) | {"small": 5})
    assert cli(["log", "replay", data, "get", "large", "small"]).out == "5\n"
    assert "does not decode" not in cli(["log", "inspect", data, "--entries", "--values"]).out


def test_the_past_survives_compactions_and_backups_while_the_server_runs(data, tmp_path):
    url = f"shared://{data}"
    with folkmoot.sync.open(url) as cluster:
        cluster.map("stock").set("pears", 5)
        before = storage(cluster)["last_index"]
        cluster.map("stock").clear()
        with cluster.lock("early"):
            pass
        cli(["--url", url, "snapshot", "save", tmp_path / "backup.fm"])
        take_locks(cluster, 200)
    with folkmoot.sync.open(url) as cluster, cluster.lock("early"):
        assert storage(cluster)["first_index"] > before + 400
        assert cli(["log", "replay", data, "--until", before, "get", "stock", "pears"]).out == "5\n"
        assert f"log replay {data} explain early" in cli(["--url", url, "explain", "early"]).err
        assert cli(["log", "replay", data, "explain", "early"]).out.count("granted") == 2
        rows = [
            *map(json.loads, cli(["log", "inspect", data, "--entries", "--json"]).out.splitlines())
        ]
        assert [row["index"] for row in rows] == [1, *(r["index"] + r["count"] for r in rows[:-1])]
        cli(["snapshot", "save", tmp_path / "undo.fm", "--data", data, "--before", before + 1])
    shutil.rmtree(data)
    cli(
        [
            "snapshot",
            "restore",
            "--no-successor",
            tmp_path / "undo.fm",
            "--embedded",
            "--data-dir",
            data,
        ]
    )
    with folkmoot.sync.open(data) as cluster:
        assert cluster.map("stock").get("pears") == 5


@pytest.mark.timeout(900)
def test_a_holder_on_a_used_directory_keeps_its_lock_through_kills(data):
    with folkmoot.sync.open(f"shared://{data}") as cluster:
        take_locks(cluster, scaled(1000, 100_000))
        with cluster.lock("held") as grant:
            for kill in range(scaled(1, 10)):
                os.kill(int((data / "LOCK").read_text().split()[1]), signal.SIGKILL)
                cluster.map("kills").set("count", kill, fence=grant)
                assert storage(cluster)["recovered"]["created"] is False
