"""`folkmoot recover` removes nothing beside the directory that it has not made itself."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.cli.test_keyring import plant, run


def test_a_backup_with_a_like_name_stays(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    plant("data")
    assert run("snapshot save new.backup --data data") == 0
    assert run("recover data --to new --force-new-cluster --yes --address a:1,a:2") == 0
    assert sorted(one.name for one in tmp_path.iterdir()) == ["data", "new", "new.backup"]


def test_a_directory_with_a_like_name_stays(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    plant("data")
    plant("data.recovered")
    assert run("recover data --force-new-cluster --yes --address a:1,a:2") == 0
    assert plant("data.recovered") == "planted-value"
