"""A backup includes the codec records."""

import pytest

import folkmoot.sync
from tests.support.cli.runner import cli


@pytest.mark.slow
def test_record_survives_backup_and_restore(tmp_path):
    old, backup, new = (str(tmp_path / name) for name in ("old", "backup", "new"))
    with folkmoot.sync.open(tmp_path / "old") as cluster:
        cluster.map("m", codec="json").set("k", 4)
    cli(["snapshot", "save", backup, "--data", old])
    cli(["snapshot", "restore", "--no-successor", backup, "--embedded", "--data-dir", new])
    with folkmoot.sync.open(tmp_path / "new") as cluster:
        assert cluster.map("m").get("k") == 4
        assert cluster.codec_of("m") == "json"
