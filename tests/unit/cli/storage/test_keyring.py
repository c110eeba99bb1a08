"""`folkmoot keyring`, and the offline commands on an encrypted directory."""

from __future__ import annotations

import json
import stat
from pathlib import Path
from typing import Any

import pytest

from folkmoot.cli.common.exits import ExitCode
from folkmoot.cli.storage.keyring import _alone_with
from folkmoot.core.errors import ConfigError, StorageError
from folkmoot.server.offline.backup import SaveTarget
from folkmoot.server.storage.keyring import Keyring
from tests.support.cli.in_process import plant
from tests.support.cli.runner import cli
from tests.support.processes import run_python

VARIABLE = "FOLKMOOT_STORAGE_KEYRING"


def readable() -> list[Path]:
    return [one for one in Path().rglob("*") if one.is_file() and b"planted" in one.read_bytes()]


@pytest.fixture(autouse=True)
def encrypted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv(VARIABLE, "keys")
    cli("keyring init keys")
    cli("keyring init other")
    Path("data").mkdir(0o755)
    plant("data")


def test_keys_are_added_never_replaced_and_never_shown() -> None:
    first = Keyring.load("keys").current_id
    said = cli("keyring init keys", ExitCode.USAGE).text
    said += cli("keyring rotate absent", ExitCode.USAGE).text
    said += cli("keyring rotate keys").text + cli("keyring show keys").text
    found = Keyring.load("keys")
    assert [key.id == first for key in found.keys] == [True, False]
    assert f"{found.current_id}\tcurrent\t{found.keys[1].public}" in said
    assert not [key for key in found.keys if key.secret.hex() in said + repr(found)]


def test_a_keyring_that_is_damaged_empty_or_open_to_all_is_refused() -> None:
    path = Path("keys")
    for text, why in ((path.read_text()[:-17] + "0" * 16, "line 2"), ("", "holds no key")):
        path.write_text(text)
        with pytest.raises(ConfigError, match=why):
            plant("new")
    path.chmod(0o644)
    with pytest.raises(ConfigError, match="chmod 600"):
        plant("new")


@pytest.mark.slow
def test_offline_commands_work_and_leave_nothing_readable() -> None:
    cli("log verify data")
    cli("log check data")
    for line in ("inspect data --entries --values", "replay data items planted-name"):
        assert "planted-key" in cli(f"log {line}").out
    cli("snapshot save backup --data data")
    cli("snapshot inspect backup")
    cli("snapshot restore backup --no-successor --embedded --data-dir restored")
    assert plant("restored") == "planted-value"
    cli("recover data --force-new-cluster --no-successor --yes --address 127.0.0.1:1,127.0.0.1:2")
    cli(["log", "quarantine", "data", 5, 99, "on_deadline('planted')"])
    assert "planted-value" in cli("log replay data get planted-name planted-key").out
    assert readable() == []
    for one in Path().rglob("*"):
        assert stat.S_IMODE(one.stat().st_mode) == (0o700 if one.is_dir() else 0o600), one


@pytest.mark.parametrize("keyring", ["", "other"])
def test_the_missing_key_is_named(keyring: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(VARIABLE, keyring)
    why = f"encrypted with key {Keyring.load('keys').current_id}"
    with pytest.raises(StorageError, match=why):
        plant("data")
    for line in ("log verify data", "snapshot save backup --data data"):
        assert why in cli(line, ExitCode.STORAGE).err


@pytest.mark.heavy
def test_a_backup_for_a_public_key(monkeypatch: pytest.MonkeyPatch) -> None:
    (key,) = Keyring.load("other").keys
    save = "snapshot save backup --data data --json --encrypt-for="
    for wrong in ("", str(key.public)[:-16] + "0" * 16, key.secret.hex()):
        assert key.secret.hex() not in cli((save + wrong).split(), ExitCode.USAGE).text
    assert json.loads(cli(f"{save}{key.public}").out)["key"] == key.id
    cli("snapshot inspect backup", ExitCode.STORAGE)
    assert readable() == []
    monkeypatch.delenv(VARIABLE)
    done = cli(
        "snapshot restore backup --no-successor --decrypt-with other --embedded --data-dir plain"
    )
    assert "will not be encrypted" in done.err
    assert readable()
    assert plant("plain") == "planted-value"


@pytest.mark.slow
def test_cryptography_is_needed_only_with_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv(VARIABLE)
    plant("plain")
    program = (
        "import sys; sys.modules['cryptography'] = None; from folkmoot.cli.app import run\n"
        "assert run('snapshot save backup --data plain'.split()) == 0\n"
        "run('keyring init new'.split())"
    )
    done = run_python("-c", program)
    assert "pip install cryptography" in done.stderr


def test_two_commands_do_not_change_a_keyring_at_once() -> None:
    with _alone_with(Path("keys")):
        cli("keyring rotate keys", ExitCode.USAGE)
        cli("keyring init new", ExitCode.USAGE)


def test_no_work_is_done_on_the_disk_of_an_encrypted_backup(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It may be plain, and a crash would leave it there."""
    (key,), begin, seen = Keyring.load("other").keys, SaveTarget.begin, []

    def look(*args: Any) -> object:
        seen.append([one for one in Path("usb").iterdir() if one.is_dir()])
        return begin(*args)

    Path("usb").mkdir()
    monkeypatch.setattr(SaveTarget, "begin", look)
    cli(f"snapshot save usb/backup --data data --encrypt-for={key.public}")
    assert seen == [[]]
