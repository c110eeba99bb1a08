"""`folkmoot recover` removes nothing that it has not made itself, also when it is disturbed."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

import folkmoot.sync
from folkmoot.core.errors import DirectoryLocked
from folkmoot.core.state.multiplexer import Multiplexer
from folkmoot.primitives.maps.map_machine import MapMachine
from folkmoot.server.offline import recover
from folkmoot.server.storage.disk.files import DirectoryFiles
from tests.support.cli.in_process import plant
from tests.support.cli.runner import cli

RECOVER = "recover data --force-new-cluster --no-successor --yes --address a:1,a:2"


def test_a_backup_with_a_like_name_stays(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    plant("data")
    cli("snapshot save new.backup --data data")
    cli("recover data --to new --force-new-cluster --no-successor --yes --address a:1,a:2")
    assert sorted(one.name for one in tmp_path.iterdir()) == ["data", "new", "new.backup"]


@pytest.mark.heavy
def test_a_directory_with_a_like_name_stays(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    plant("data")
    plant("data.recovered")
    cli("recover data --force-new-cluster --no-successor --yes --address a:1,a:2")
    assert plant("data.recovered") == "planted-value"


@pytest.fixture
def data(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    plant("data")


def let_maps_raise(monkeypatch: pytest.MonkeyPatch, error: type[BaseException]) -> None:
    def fail(*_: object) -> None:
        raise error

    monkeypatch.setattr(MapMachine, "_put", fail)


@pytest.mark.usefixtures("data")
@pytest.mark.parametrize("line", [RECOVER, "snapshot save backup --data data"])
def test_ctrl_c_in_a_machine_is_no_fault_of_it(
    line: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Reproduces a map that was left out, by a command that went on and exited with 0."""
    let_maps_raise(monkeypatch, KeyboardInterrupt)
    cli(line, code=130)
    assert [one.name for one in tmp_path.iterdir()] == ["data"]


@pytest.mark.usefixtures("data")
def test_an_interrupt_that_causes_another_error_still_aborts_recover(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Reproduces a log that was cut off where a signal came between two entries."""

    def interrupted(*_: object) -> None:
        try:
            raise KeyboardInterrupt
        finally:
            raise LookupError

    monkeypatch.setattr(Multiplexer, "apply", interrupted)
    cli(RECOVER, code=130)


@pytest.mark.usefixtures("data")
def test_an_error_that_is_its_own_cause_is_left_out(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> None:
        error = OSError()
        raise error from error

    monkeypatch.setattr(MapMachine, "_put", fail)
    cli(RECOVER)


@pytest.mark.usefixtures("data")
def test_the_bump_is_the_one_that_is_given() -> None:
    cli(f"{RECOVER} --bump 5000")
    assert 5000 < json.loads(cli("--json snapshot save after --data data").out)["index"] < 5100


@pytest.mark.heavy
@pytest.mark.usefixtures("data")
def test_recover_reports_the_broken_resources_that_it_omits(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    let_maps_raise(monkeypatch, MemoryError)
    (left,) = json.loads(cli(f"{RECOVER} --json").out)["left_out"]
    assert "which is broken" in left
    assert f"left out: {left}" in cli(RECOVER).err


@pytest.mark.usefixtures("data")
def test_no_server_starts_before_the_exchange(monkeypatch: pytest.MonkeyPatch) -> None:
    exchange = recover.exchange

    def try_to_start(made: Path, old: Path) -> None:
        with pytest.raises(DirectoryLocked):
            DirectoryFiles(old).lock()
        exchange(made, old)

    monkeypatch.setattr(recover, "exchange", try_to_start)
    cli(RECOVER)


@pytest.mark.usefixtures("data")
def test_the_original_is_kept_by_a_second_try(monkeypatch: pytest.MonkeyPatch) -> None:
    exchange, original = recover.exchange, Path("data/MANIFEST").read_bytes()

    def interrupted(*paths: Any) -> None:
        exchange(*paths)
        monkeypatch.setattr(recover, "exchange", exchange)
        raise KeyboardInterrupt

    monkeypatch.setattr(recover, "exchange", interrupted)
    cli(RECOVER, code=130)
    cli(RECOVER)
    assert Path("data.interrupted-1/MANIFEST").read_bytes() == original


@pytest.mark.slow
@pytest.mark.usefixtures("data")
def test_tokens_rise_when_an_older_backup_is_restored_after_a_recovery() -> None:
    cli("snapshot save backup --data data")
    for _ in range(3):
        cli(RECOVER)
    cli("snapshot save after --data data")
    tokens = []
    for name, bump in ("after", "--bump 1"), ("backup", ""):
        cli(f"snapshot restore {name} --no-successor --embedded --data-dir of-{name} {bump}")
        with folkmoot.sync.open(f"./of-{name}") as cluster:
            tokens.append(cluster.lock("l").acquire().token)
    assert tokens[1] > tokens[0] + 1_000_000


@pytest.mark.usefixtures("data")
def test_a_member_that_would_join_is_not_restored_as_a_cluster_of_one() -> None:
    """Reproduces three holders of one lock, on three servers that were restored alike."""
    cli("snapshot save backup --data data")
    line = "snapshot restore backup --data-dir new --address a:1,a:2 --set join.addresses=b:2"
    assert "a separate cluster" in cli(line, code=2).err
