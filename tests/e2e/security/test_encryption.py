"""Encryption at rest with real servers, as docs/encryption.md tells an operator to do it."""

from __future__ import annotations

from pathlib import Path

import anyio
import pytest

import folkmoot
from folkmoot.cli import app
from folkmoot.cli.local.processes import local_cluster

VARIABLE = "FOLKMOOT_STORAGE_KEYRING"


def test_encryption_can_be_enabled_and_its_key_rotated_without_losing_data(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    keys, backup = tmp_path / "keys", tmp_path / "backup"

    def run(*words: object) -> int:
        return app.run(["--url", servers.url, *map(str, words)])

    def restart() -> None:
        servers.kill()
        servers.start()
        anyio.run(servers.wait_ready, 20)

    def is_readable() -> bool:
        return any(one.is_file() and b"planted" in one.read_bytes() for one in tmp_path.rglob("*"))

    async def value(where: str | Path) -> object:
        async with folkmoot.open(where) as cluster:
            return await cluster.map("planted-name").get("planted-key")

    with local_cluster(port=0, data=str(tmp_path / "cluster")) as servers:
        restart()
        assert run("set", "planted-name", "planted-key", "planted-value") == 0
        assert is_readable()
        assert run("keyring", "init", keys) == 0
        monkeypatch.setenv(VARIABLE, str(keys))
        for server in servers.servers:
            assert run("keyring", "status", keys) == 1
            server.kill()
            server.start()
            anyio.run(servers.wait_ready, 20)
        assert run("keyring", "status", keys, "--wait") == 0

        assert run("keyring", "rotate", keys) == 0
        assert run("keyring", "status", keys) == 1, "the old key is still needed"
        restart()
        assert run("keyring", "status", keys, "--wait") == 0
        keys.write_text(keys.read_text().splitlines()[-1])
        restart()
        assert anyio.run(value, servers.url) == "planted-value"
        with monkeypatch.context() as saver:
            saver.delenv(VARIABLE)  # saving needs no key
            assert run("snapshot", "save", backup) == 0
    assert (
        run(
            "snapshot",
            "restore",
            "--no-successor",
            backup,
            "--embedded",
            "--data-dir",
            tmp_path / "new",
        )
        == 0
    )
    assert anyio.run(value, tmp_path / "new") == "planted-value"
    assert not is_readable()
