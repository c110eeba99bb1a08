"""A slightly different path never opens a second store, and a new store ignores itself in git."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import folkmoot
import folkmoot.sync
from folkmoot.cli.local import processes
from folkmoot.core.config import AuditConfig
from folkmoot.runtime.new_directory import check_path
from tests.support.cli.in_process import plant
from tests.support.cli.runner import cli

REFUSAL = "is not created, because"
ADDRESS = "--address 127.0.0.1:{},127.0.0.1:{}"
STRAY = ["~", "~ada/a", "./~/a", "$HOME/a", "a/${B}/c", "a-$USER", "$(pwd)/a", "%APPDATA%/a"]
STRAY += ["data # the store", " ./data"]
if sys.platform != "win32":
    STRAY += ["data\r", "data\n/a", "data/\r", "data ", "data\t# the store", "data?timeout=5"]
posix_only = pytest.mark.skipif(sys.platform == "win32", reason="runs a shell")


@pytest.fixture(autouse=True)
def _in_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize("path", STRAY)
def test_stray_text_is_refused_only_in_a_new_part_of_a_path(path):
    for form in path, Path(path).absolute():
        with pytest.raises(folkmoot.ConfigError, match=REFUSAL):
            check_path(form)
    Path(path).mkdir(parents=True)
    check_path(path)
    check_path(f"{path}/below")


@pytest.mark.parametrize(
    "path", ["data~", "RUNNER~1/a", "a$", "$5", "My Data/a", "C#/a", "a#1", "%C3%A9", "100%"]
)
def test_other_names_are_created_even_in_an_odd_working_directory(path, monkeypatch):
    Path("$HOME #2").mkdir()
    monkeypatch.chdir("$HOME #2")
    assert [plant(path), plant(path)] == [None, "planted-value"]


@pytest.mark.parametrize(
    "url",
    ["shared://./data\r", "shared://./data ", "shared://${STATE}/data", "./data # the store"],
)
def test_a_url_with_stray_text_creates_nothing(url, monkeypatch):
    monkeypatch.setenv("FOLKMOOT_URL", url)
    with pytest.raises(folkmoot.ConfigError, match=REFUSAL):
        folkmoot.sync.open().start()
    assert not any(Path().iterdir())


def test_a_store_with_such_a_name_opens():
    Path("~/$new").mkdir(parents=True)
    assert [plant("~/$new"), plant("~/$new")] == [None, "planted-value"]


@pytest.mark.heavy
@pytest.mark.parametrize(
    "line",
    [
        "certs init --cluster c --dir=$NEW",
        "keyring init $NEW/keys",
        "snapshot restore backup --no-successor --embedded --data-dir=$NEW",
        f"recover old --force-new-cluster --no-successor --yes --to=$NEW {ADDRESS}",
        "up --port 0 --data=$NEW",
        "--url shared://$NEW set map key value",
        f"server --check --create {ADDRESS} --data-dir=$NEW",
        f"server --check --create {ADDRESS} --data-dir=new --set audit.directory=$NEW",
    ],
)
def test_a_command_creates_nothing(line):
    plant("old")
    cli("snapshot save backup --data old")
    done = cli(f"{line.format(*processes.free_ports(2))} --json", None)
    assert done.code
    assert REFUSAL in str(json.loads(done.err)["error"])
    assert sorted(one.name for one in Path().iterdir()) == ["backup", "old"]


def test_working_files_may_take_stray_text_from_an_existing_name():
    plant("old")
    Path("$new #1").mkdir()
    cli("snapshot save 'backup #1' --data old")
    cli("snapshot restore 'backup #1' --no-successor --embedded --data-dir '$new #1'")
    assert plant("$new #1") == "planted-value"


@pytest.mark.real_time
@pytest.mark.parametrize("setting", [{"data_dir": "$NEW"}, {"audit": AuditConfig(directory="~")}])
async def test_a_node_creates_nothing(setting):
    with pytest.raises(folkmoot.ConfigError, match=REFUSAL):
        async with folkmoot.Node(folkmoot.NodeConfig(**setting)):
            pass
    assert not os.listdir()


def test_a_shared_url_with_an_address_is_refused():
    with pytest.raises(folkmoot.UsageError, match="looks like an address"):
        folkmoot.open("shared://127.0.0.1:7400")
    assert "a:1" in repr(folkmoot.open("shared://./a:1"))


@posix_only
def test_a_shared_url_without_its_third_slash_is_refused_if_that_names_a_store(tmp_path, caplog):
    url = f"shared:/{tmp_path}/store"
    folkmoot.open(url)
    assert f"write shared://{tmp_path}/store for" in caplog.text
    plant("store")
    with pytest.raises(folkmoot.UsageError, match=f"write shared://{tmp_path}/store for"):
        folkmoot.open(url)
    caplog.clear()
    for clean in f"shared://.{tmp_path}/store", "shared://my-app/data", "shared://data":
        folkmoot.open(clean)
    Path(f".{tmp_path}/store").mkdir(parents=True)
    folkmoot.open(url)
    assert not caplog.text


@posix_only
@pytest.mark.slow
@pytest.mark.parametrize("has_lease", [False, True])
def test_a_command_under_a_lock_keeps_its_store_and_files_after_cd(has_lease, monkeypatch):
    Path("build").mkdir()
    Path("client.toml").touch()
    cli("keyring init keys")
    monkeypatch.setenv("FOLKMOOT_URL", "shared://./data")
    monkeypatch.setenv("FOLKMOOT_CONFIG", "client.toml")
    monkeypatch.setenv("FOLKMOOT_STORAGE_KEYRING", "keys")
    with folkmoot.sync.open() as cluster:
        lease = ["--lease", cluster.lease(60).id] if has_lease else []
        script = 'cd build && "$0" -m folkmoot set reports night done'
        cli(["lock", "nightly", *lease, "--", "sh", "-c", script, sys.executable])
        assert cluster.map("reports").get("night") == "done"
    assert not any(Path("build").iterdir())


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("git"), reason="needs git")
def test_git_ignores_each_new_store_but_no_file_of_the_user():
    Path("used").mkdir()
    Path("used/prices.csv").touch()
    Path("empty").mkdir()
    for url in "./embedded", "./empty", "shared://./shared", "shared://./used":
        with folkmoot.sync.open(url) as cluster:
            cluster.counter("runs").add()
    cli("snapshot save backup --data embedded")
    cli("snapshot restore backup --no-successor --embedded --data-dir restored")
    processes.write_layout(Path("local"), processes.plan(1, 7400))
    subprocess.run(["git", "init", "-q"], check=True)
    listed = subprocess.check_output(["git", "ls-files", "-o", "--exclude-standard"], text=True)
    assert {name.partition("/")[0] for name in listed.split()} == {"backup", "used"}
    assert "used/prices.csv" in listed


def test_a_restore_accepts_an_emptied_store_but_keeps_the_users_ignore_file():
    plant("old")
    cli("snapshot save backup --data old")
    for name in "emptied", "own":
        Path(name).mkdir()
    shutil.copy("old/.gitignore", "emptied")
    Path("own/.gitignore").write_text("*\n")
    cli("snapshot restore backup --no-successor --embedded --data-dir emptied")
    assert plant("emptied") == "planted-value"
    assert (
        "is not empty"
        in cli("snapshot restore backup --no-successor --embedded --data-dir own", 2).err
    )
    assert Path("own/.gitignore").read_text() == "*\n"
