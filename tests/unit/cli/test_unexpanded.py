"""A new directory with `~` or `$NAME` in its path gets a warning, and is never expanded."""

import json
from pathlib import Path
from unittest import mock

import pytest

import folkmoot
from folkmoot.cli.local import processes
from folkmoot.core.config import AuditConfig
from folkmoot.core.diagnostics.unapplied import unexpanded_warning
from folkmoot.core.errors import ConfigError
from folkmoot.shared import directory
from folkmoot.shared.layout import Layout
from tests.support.cli.in_process import plant
from tests.support.cli.runner import cli

WARNING = "is not expanded"
ADDRESS = "--address 127.0.0.1:{},127.0.0.1:{}"


@pytest.fixture(autouse=True)
def _in_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize("path", ["~", "~/a", "~ada/a", "./~/a", "$HOME/a", "a/${B}/c", "a-$USER"])
def test_only_a_new_directory_gets_the_warning(path):
    assert WARNING in unexpanded_warning(path)
    assert str(Path(path).absolute()) in unexpanded_warning(Path(path).absolute())
    Path(path).mkdir(parents=True)
    assert not unexpanded_warning(path)
    assert WARNING in unexpanded_warning(f"{path}/second")


@pytest.mark.parametrize("path", [None, "", "data", "data~", "RUNNER~1/a", "a$", "$5"])
def test_other_paths_get_none_even_in_such_a_working_directory(path, monkeypatch):
    Path("$HOME").mkdir()
    monkeypatch.chdir("$HOME")
    assert not unexpanded_warning(path)


@pytest.mark.heavy
@pytest.mark.parametrize(
    "line",
    [
        "certs init --cluster c --dir=$NEW",
        "keyring init $NEW/keys --json",
        "snapshot restore backup --embedded --data-dir=$NEW",
        f"recover old --force-new-cluster --yes --to=$NEW {ADDRESS}",
    ],
)
def test_a_command_warns_once_and_creates_the_literal_path(line):
    plant("old")
    cli("snapshot save backup --data old")
    assert cli(line.format(*processes.free_ports(2))).err.count(WARNING) == 1
    assert any(Path("$NEW").iterdir())


@pytest.mark.parametrize("flags", ["--data-dir=~/new", "--data-dir=a --set audit.directory=$LOGS"])
def test_the_check_of_a_server_warns_and_creates_nothing(flags):
    address = ADDRESS.format(*processes.free_ports(2))
    assert WARNING in cli(f"server --check {address} {flags}").err
    assert not any(Path().iterdir())


def test_a_local_cluster_warns_but_an_error_in_json_stays_alone():
    with mock.patch.object(processes, "write_layout", side_effect=ConfigError("stopped here")):
        assert WARNING in cli("up --port 0 --data=~/new", 2).err
        assert "error" in json.loads(cli("up --port 0 --data=~/new --json", 2).err)


def test_a_program_is_warned_once_and_its_store_opens_again(caplog):
    assert [plant("~/new"), plant("~/new")] == [None, "planted-value"]
    for _ in range(2):
        directory.create(Layout(str(Path("$HOME/shared").absolute())))
    warnings = [one for one in caplog.records if WARNING in one.getMessage()]
    assert [one.folkmoot_event for one in warnings] == ["directory"] * 2


@pytest.mark.real_time
async def test_a_node_warns_of_its_audit_directory(caplog):
    async with folkmoot.Node(folkmoot.NodeConfig(audit=AuditConfig(directory="$LOGS"))):
        assert caplog.text.count(WARNING) == 1
