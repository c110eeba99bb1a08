"""The server log of an encrypted directory reveals as little as its data does."""

import pytest

import folkmoot
from tests.support.cli.runner import cli

pytestmark = pytest.mark.slow

KEYRING = "FOLKMOOT_STORAGE_KEYRING"
SECRETS = "secret-name", "secret-value"


class Fragile(folkmoot.Machine):
    type_name = "fragile"

    @folkmoot.command
    def fail(self, context: folkmoot.Context, text: str) -> None:
        raise KeyError(text)

    @folkmoot.command
    def hang(self, context: folkmoot.Context) -> None:
        while True:
            pass

    def snapshot(self):
        return 0

    def restore(self, state):
        pass


@pytest.fixture
def keys(tmp_path):
    cli(["keyring", "init", tmp_path / "keys"])
    return str(tmp_path / "keys")


def break_resource(shared, *call):
    with shared.open(machines=[Fragile]) as cluster, pytest.raises(folkmoot.FolkmootError):
        cluster.resource(Fragile, "secret-name").command(*call)


def leaks(shared):
    files = [path for path in shared.path.rglob("*") if path.is_file()]
    return {
        (one.name, text) for one in files for text in SECRETS if text.encode() in one.read_bytes()
    }


def messages(shared):
    return cli(["log", "messages", shared.path]).out


def test_a_machines_error_is_encrypted(shared, keys, monkeypatch):
    monkeypatch.setenv(KEYRING, keys)
    break_resource(shared, "fail", "secret-value")
    assert not leaks(shared)
    assert all(text in messages(shared) for text in (*SECRETS, "Traceback", "serving shared://"))
    monkeypatch.delenv(KEYRING)
    refusal = cli(["log", "messages", shared.path], code=74)
    assert KEYRING in refusal.err
    assert not refusal.out
    cli(["keyring", "init", f"{keys}-other"])
    monkeypatch.setenv(KEYRING, f"{keys}-other")
    assert "keys-other has only" in cli(["log", "messages", shared.path], code=74).err


def test_the_report_of_a_hang_is_encrypted(shared, keys, monkeypatch):
    monkeypatch.setenv(KEYRING, keys)
    monkeypatch.setenv("FOLKMOOT_MACHINE_TIMEOUT_S", "3")
    break_resource(shared, "hang")
    assert not leaks(shared)
    assert "secret-name" in messages(shared)


@pytest.mark.parametrize("scheme", ["shared://", ""])
def test_earlier_messages_get_the_current_key(shared, keys, monkeypatch, scheme, tmp_path):
    def reopen():
        folkmoot.sync.open(f"{scheme}{shared.path}", machines=[Fragile]).start().close()

    break_resource(shared, "fail", "secret-value")
    plain = messages(shared)
    rotated = shared.path / ".shared/server.log.1"
    rotated.write_bytes(b"secret-name \xff\n")
    monkeypatch.setenv(KEYRING, keys)
    reopen()
    assert not [name for name, _ in leaks(shared) if name.startswith("server.log")]
    cli(["keyring", "rotate", keys])
    reopen()
    (tmp_path / "keys").write_text((tmp_path / "keys").read_text().splitlines()[-1])
    assert f"secret-name \ufffd\n{plain}" in messages(shared)


def test_a_torn_line_hides_no_other(shared, keys, monkeypatch):
    monkeypatch.setenv(KEYRING, keys)
    shared.open().start().close()
    log = shared.path / ".shared/server.log"
    log.write_bytes(log.read_bytes()[:-20])
    shared.open().start().close()
    assert messages(shared).count("serving shared://") == 2


def test_a_directory_without_a_log_is_refused(tmp_path):
    assert "standard error" in cli(["log", "messages", tmp_path], code=2).err
