"""`folkmoot keyring`, and the offline commands on an encrypted directory."""

from __future__ import annotations

import json
import stat
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from folkmoot.cli.common.exits import ExitCode
from folkmoot.cli.storage.keyring import _alone_with
from folkmoot.cli.storage.snapshot_save import SaveTarget
from folkmoot.core.errors import ConfigError, StorageError
from folkmoot.core.storage.keyring import Keyring
from tests.support.cli.in_process import plant, run

VARIABLE = "FOLKMOOT_STORAGE_KEYRING"
Capture = pytest.CaptureFixture[str]


def readable() -> list[Path]:
    return [one for one in Path().rglob("*") if one.is_file() and b"planted" in one.read_bytes()]


@pytest.fixture(autouse=True)
def encrypted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: Capture) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv(VARIABLE, "keys")
    assert run("keyring init keys") == run("keyring init other") == 0
    Path("data").mkdir(0o755)
    plant("data")
    capsys.readouterr()


def test_keys_are_added_never_replaced_and_never_shown(capsys: Capture) -> None:
    first = Keyring.load("keys").current_id
    assert run("keyring init keys") == run("keyring rotate absent") == ExitCode.USAGE
    assert run("keyring rotate keys") == run("keyring show keys") == 0
    found, said = Keyring.load("keys"), "".join(capsys.readouterr())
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
def test_offline_commands_work_and_leave_nothing_readable(capsys: Capture) -> None:
    assert run("log verify data") == run("log check data") == 0
    for line in ("inspect data --entries --values", "replay data items planted-name"):
        assert run(f"log {line}") == 0
        assert "planted-key" in capsys.readouterr().out
    assert run("snapshot save backup --data data") == run("snapshot inspect backup") == 0
    assert run("snapshot restore backup --embedded --data-dir restored") == 0
    assert plant("restored") == "planted-value"
    assert run("recover data --force-new-cluster --yes --address 127.0.0.1:1,127.0.0.1:2") == 0
    assert run("log quarantine data 5 99 on_deadline('planted')") == 0
    assert run("log replay data get planted-name planted-key") == 0
    assert "planted-value" in capsys.readouterr().out
    assert readable() == []
    for one in Path().rglob("*"):
        assert stat.S_IMODE(one.stat().st_mode) == (0o700 if one.is_dir() else 0o600), one


@pytest.mark.parametrize("keyring", ["", "other"])
def test_the_missing_key_is_named(
    keyring: str, monkeypatch: pytest.MonkeyPatch, capsys: Capture
) -> None:
    monkeypatch.setenv(VARIABLE, keyring)
    why = f"encrypted with key {Keyring.load('keys').current_id}"
    with pytest.raises(StorageError, match=why):
        plant("data")
    for line in ("log verify data", "snapshot save backup --data data"):
        assert run(line) == ExitCode.STORAGE
        assert why in capsys.readouterr().err


def test_a_backup_for_a_public_key(monkeypatch: pytest.MonkeyPatch, capsys: Capture) -> None:
    (key,) = Keyring.load("other").keys
    save = "snapshot save backup --data data --json --encrypt-for="
    for wrong in ("", str(key.public)[:-16] + "0" * 16, key.secret.hex()):
        assert run(save + wrong) == ExitCode.USAGE
    assert key.secret.hex() not in "".join(capsys.readouterr())
    assert run(f"{save}{key.public}") == 0
    assert json.loads(capsys.readouterr().out)["key"] == key.id
    assert run("snapshot inspect backup") == ExitCode.STORAGE
    assert readable() == []
    monkeypatch.delenv(VARIABLE)
    assert run("snapshot restore backup --decrypt-with other --embedded --data-dir plain") == 0
    assert "will not be encrypted" in capsys.readouterr().err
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
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert "pip install cryptography" in done.stderr


def test_two_commands_do_not_change_a_keyring_at_once() -> None:
    with _alone_with(Path("keys")):
        assert run("keyring rotate keys") == run("keyring init new") == ExitCode.USAGE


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
    assert run(f"snapshot save usb/backup --data data --encrypt-for={key.public}") == 0
    assert seen == [[]]
