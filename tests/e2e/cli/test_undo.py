"""The procedure in docs/backup.md undoes a deletion, and keeps later writes."""

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest

import folkmoot.sync
from folkmoot.cli.common.exits import ExitCode
from tests.support.cli.directories import contents, small_cluster, write_directory
from tests.support.cli.runner import cli
from tests.support.core.shelf import Shelf

pytestmark = pytest.mark.slow
GUIDE = Path(__file__).parents[3] / "docs/backup.md"
RECEIPTS = {f"2026/{n}": n for n in range(2500)}


@pytest.fixture
def url(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return f"shared://{tmp_path / 'data'}"


def follow_the_guide(url, history):
    (index,) = re.findall(r"deleted .*2,500 entries.* \(index (\d+)\)", history)
    block = GUIDE.read_text().split("## Undo a deletion")[1].split("```sh\n")[1].split("```")[0]
    export, import_ = block.replace("4711", index).replace("folkmoot ", "").splitlines()
    cli(export, url=url)
    return cli(import_, url=url).rows


def test_a_deletion_is_undone_while_the_application_runs(url):
    with folkmoot.sync.open(url) as cluster:
        receipts = cluster.map("receipts")
        receipts.set_many(RECEIPTS)
        receipts.delete_prefix("2026/")
        receipts.set_many(later := {"2026/7": -1, "2027/1": 1})
        rows = follow_the_guide(url, cli("explain receipts", url=url).out)
        assert rows == [["receipts", "map", "2500", "2499"]]
        assert dict(receipts.items()) == RECEIPTS | later


def test_a_deletion_by_prefix_names_the_export_that_undoes_it(url):
    with folkmoot.sync.open(url) as cluster:
        for name in "abc":
            cluster.counter(f"old days/{name}").add()
    expected = cli("export --prefix 'old days/'", url=url).out
    deleted = cli("resource delete --prefix 'old days/' --yes", url=url)
    assert [row[2] for row in deleted.rows] == ["deleted"] * 3
    assert cli(re.search("(export .*?)`", deleted.err)[1], url=url).out == expected


def test_an_encrypted_store_is_repaired_after_a_backup_and_a_restart(url, monkeypatch):
    cli("keyring init keys")
    monkeypatch.setenv("FOLKMOOT_STORAGE_KEYRING", "keys")
    with folkmoot.sync.open(url) as cluster:
        cluster.map("receipts").set_many(RECEIPTS)
        cli("snapshot save before.fm", url=url)
        cluster.map("receipts").clear()
        cli("snapshot save after.fm", url=url)
    with folkmoot.sync.open(url) as cluster:
        follow_the_guide(url, cli(["log", "replay", url, "explain", "receipts"]).out)
        assert dict(cluster.map("receipts").items()) == RECEIPTS
    monkeypatch.delenv("FOLKMOOT_STORAGE_KEYRING")
    assert "--decrypt-with" in cli("export receipts --backup before.fm", code=None).err
    exported = cli("export receipts --backup before.fm --decrypt-with keys").out
    assert exported == Path("undo.jsonl").read_text()


def test_every_type_is_read_from_before_the_whole_transaction(url):
    with folkmoot.sync.open(url) as cluster:
        cluster.map("map", codec="json").set("a", {"b": 1}, expires_at=4_000_000_000)
        cluster.list("list").extend([1, 2])
        cluster.counter("counter").add(3)
        cluster.counter_map("counts").add("a", 2)
        cluster.sorted_map("sorted").set("a", 1)
        cluster.multi_map("multi").put("a", 1)
        cluster.set("set").add("a")
        cluster.tree("tree").create("/a", 1)
        cluster.value("value").set(1)
        expected = cli("export --all", url=url).out.splitlines()
        cluster.id_generator("ids").next()
        cluster.queue("jobs").put(1)
        with cluster.transaction() as transaction:
            transaction.do(cluster.list("list").clear)
            transaction.do(cluster.map("map", codec="json").clear)
        index = cluster.explain("map").happenings[0].index
    files = contents(Path("data/log"))
    found = cli(f"export --all --before {index}", url=url)
    assert [line for line in found.out.splitlines() if "skipped" not in line] == expected
    assert re.findall(r"skipped (\w+)", found.err) == ["id_generator", "queue"]
    assert contents(Path("data/log")) == files
    saved = cli(["snapshot", "save", "old.fm", "--data", url, "--before", index])
    assert "committed" not in saved.err
    assert "would replace" in cli("export map --backup old.fm -o ./old.fm", ExitCode.USAGE).err
    assert cli("export --all --backup old.fm").out == found.out
    for line, problem in [
        (f"ids --before {index}", "would issue IDs again"),
        ("ids --backup old.fm", "would issue IDs again"),
        ("map --before 2", "there was no resource 'map'"),
        ("map --before 9999", "--before 9999: the log ends at entry"),
        ("map --before 2001-01-01", "the log begins later"),
    ]:
        refused = cli(f"export {line} -o out", code=None, url=url)
        assert refused.code
        assert problem in refused.err
    assert not Path("out").exists()


def test_the_time_that_explain_shows_precedes_the_deletion(url):
    with folkmoot.sync.open("./data") as cluster:
        cluster.map("m").set("a", 1)
    with folkmoot.sync.open("./data") as cluster:
        cluster.map("m").clear()
    time = cli("log replay data explain m").rows[0][0]
    assert '"key": "a"' in cli(["export", "m", "--before", time], url=url).out


def test_a_follower_with_custom_machines_exports_to_standard_output(tmp_path):
    world = small_cluster(count=3)
    stock = ["stock", "set", 1, {}]
    world.do([stock, "set", ["pears", b""]], [stock, "clear", []])
    world.settle()
    follower = next(one for one in world.up if one is not world.leader).replica
    index = follower.multiplexer.explain("stock")["happenings"][0][1]
    write_directory(tmp_path / "data", world, follower.node_id)
    (tmp_path / "node.toml").write_text('data_dir = "data"')
    line = ["export", "stock", f"--before={index}", f"--config={tmp_path / 'node.toml'}"]
    assert "--machine" in cli(line, code=None).err
    line += [f"--machine={Shelf.__module__}:{name}" for name in ("Shelf", "Tally")]
    out = subprocess.check_output([sys.executable, "-m", "folkmoot", *line], cwd=GUIDE.parents[1])
    assert json.loads(out.splitlines()[2]) == {"key": "pears"}


@pytest.mark.parametrize(
    ("line", "problem"),
    [
        ("export m --before 5", "--data DIR"),
        ("export m --before 5 --data nowhere", "not a Folkmoot data directory"),
        ("export m --before 0", "indexes start at 1"),
        ("export m --data data", "requires --before"),
        ("export m --backup b.fm --before 5", "either"),
        ("export m --backup b.fm", "does not exist"),
        ("import - --missing --replace", "only one"),
    ],
)
def test_a_wrong_command_is_explained(url, line, problem):
    assert problem in cli(line, ExitCode.USAGE).err
