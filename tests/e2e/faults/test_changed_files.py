"""Data files are removed, replaced or damaged under a running server, and the remedies work."""

import errno
import json
import os
import re
import shutil
import subprocess
import sys
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path

import anyio
import pytest
from anyio.from_thread import start_blocking_portal

import folkmoot.sync
from folkmoot.cli.local.processes import free_ports
from folkmoot.core.config import NodeConfig, StorageConfig
from folkmoot.core.snapshot import compaction_policy
from folkmoot.server.node import Node
from folkmoot.server.storage.disk import guarded
from folkmoot.server.storage.disk.files import DirectoryFiles
from tests.e2e.shared.machines import Tally
from tests.support.cli.runner import cli
from tests.support.monitoring import is_whole
from tests.support.polling import wait_until
from tests.support.servers import ready_cluster

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="open files cannot be replaced")

rotating = partial(pytest.param, marks=pytest.mark.rotating)
PLANS = {str(number): "x" * 100 for number in range(200)}


@pytest.fixture(autouse=True)
def _in_a_new_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def newest(pattern, root="data"):
    return max(Path(root).glob(pattern))


def replace(path):
    os.replace(shutil.copy(path, "replacement"), path)


def overwrite(path):
    shutil.copyfile("copy" / path.relative_to("data"), path)


def flip(path, offset=5000):
    data = bytearray(path.read_bytes())
    data[offset] ^= 1
    with path.open("r+b") as file:
        file.write(data)


def truncate(path):
    os.truncate(path, 0)


def contents():
    return {path: path.read_bytes() for path in Path("data").rglob("*") if path.is_file()}


@contextmanager
def sole_server():
    """Run a server that has a snapshot and a later log. Yield a client and the URL."""
    peer, client = (f"127.0.0.1:{port}" for port in free_ports(2))
    storage = StorageConfig(segment_bytes=1 << 17, fsync=False)
    config = NodeConfig(data_dir="data", peer_address=peer, client_address=client, storage=storage)
    url = f"folkmoot://{client}"
    with (
        start_blocking_portal() as portal,
        portal.wrap_async_context_manager(Node(config)),
        folkmoot.sync.open(url) as cluster,
    ):
        cluster.map("plans").set_many(PLANS)
        cluster.id_generator("ids").next()
        cli("snapshot save earlier.fm", url=url)
        wait_until(lambda: len(os.listdir("data/log")) == 1)
        shutil.copytree("data/log", "copy/log")
        cluster.map("recent").set_many(PLANS)
        yield cluster, url


@pytest.mark.anyio
@pytest.mark.parametrize(
    ("mistake", "word"),
    [(os.unlink, "removed"), (replace, "replaced"), (overwrite, "overwritten")],
)
async def test_the_very_next_write_is_refused(mistake, word, monkeypatch, caplog):
    monkeypatch.setattr(guarded, "SCAN_S", 1000)
    monkeypatch.setattr(guarded, "REUSE_S", 0)
    monkeypatch.setattr(guarded, "CHECK_S", 0)
    async with folkmoot.open("./data", machines=[Tally]) as cluster:
        orders, tally = cluster.map("orders"), cluster.resource(Tally, "tally")
        await tally.command(Tally.add)
        shutil.copytree("data", "copy")
        await anyio.sleep(0.02)  # some systems advance a folder's timestamp only this often
        await orders.set("early", 1)
        async with cluster.lock("held"):
            mistake(newest("log/*"))
            before = contents()
            for write in (
                lambda: orders.set("late", 2),
                lambda: orders.delete("early"),
                lambda: tally.command(Tally.add),
                cluster.lock("other").acquire,
            ):
                with pytest.raises(folkmoot.StorageError, match=rf"seg was {word} .*snapshot save"):
                    await write()
        assert (await orders.get("early"), await orders.get("late")) == (1, None)
        with pytest.raises(folkmoot.DirectoryLocked):
            await folkmoot.open("./data").start()
    if mistake is not overwrite:
        async with folkmoot.open(newest("saved-*").rename("new"), machines=[Tally]) as cluster:
            assert await cluster.map("orders").get("early") == 1
            assert await cluster.resource(Tally, "tally").command(Tally.add) == 2
    assert contents() == before
    assert caplog.text.count("writes are refused") == 1


@pytest.fixture
def files():
    """The files of a sole server that is about to replace its manifest."""
    with closing(guarded.GuardedFiles(DirectoryFiles("data"))) as files:
        files.is_alone = lambda: True
        files.lock()
        for name in "MANIFEST", "MANIFEST.new":
            files.create(name)
            files.write(name, 0, name.encode())
        yield files


@pytest.mark.parametrize("removed", ["MANIFEST", "MANIFEST.new"])
def test_a_loss_while_the_manifest_is_replaced(files, removed):
    Path("data", removed).unlink()
    files.rename("MANIFEST.new", "MANIFEST")
    assert files.loss.startswith(f"{removed} was removed")
    assert files.read("MANIFEST") == b"MANIFEST.new"


@pytest.mark.skipif(not os.path.isdir("/proc/self/fd"), reason="needs a list of open files")
def test_no_file_is_open_while_it_is_renamed_or_replaced(files, monkeypatch):
    def rename(old, new):
        assert not {old, new} & {one.resolve() for one in Path("/proc/self/fd").iterdir()}
        os.rename(old, new)

    monkeypatch.setattr(os, "replace", rename)
    files.rename("MANIFEST.new", "MANIFEST")
    assert (files.scan(), files.read("MANIFEST")) == ("", b"MANIFEST.new")


@pytest.mark.parametrize("removed", [[], ["MANIFEST"], ["MANIFEST", "MANIFEST.new"]])
def test_the_manifest_can_be_saved_after_a_failed_rename(files, removed, monkeypatch):
    def fail(old, new):
        for name in removed:
            Path("data", name).unlink(missing_ok=True)
        raise OSError(errno.EACCES, "Permission denied")

    monkeypatch.setattr(os, "replace", fail)
    if removed:
        files.rename("MANIFEST.new", "MANIFEST")
    else:
        with pytest.raises(folkmoot.StorageError, match="cannot rename"):
            files.rename("MANIFEST.new", "MANIFEST")
        Path("data/MANIFEST").unlink()
    assert "was removed" in files.scan()
    assert files.read("MANIFEST") == (b"MANIFEST.new" if removed else b"MANIFEST")


@pytest.mark.parametrize("is_identical", [True, False])
def test_only_an_identical_copy_may_replace_a_file_before_its_first_write(files, is_identical):
    files.release("MANIFEST")
    replace("data/MANIFEST")  # as overlayfs does when a file is opened for writing
    if not is_identical:
        flip(Path("data/MANIFEST"), 7)
    files.write("MANIFEST", 0, b"mani")
    assert bool(files.scan()) != is_identical
    Path("data/MANIFEST").unlink()
    assert files.read("MANIFEST") == b"maniFEST"


@pytest.mark.parametrize(
    "command",
    [
        "",
        "log verify data",
        "doctor --config server.toml --timeout 0.2",
        "snapshot save saved.fm --data data",
        "ls --url shared://./data",
    ],
)
def test_a_missing_manifest_is_repaired_by_the_command_in_the_error(command):
    def failure():
        if command:
            result = cli(command, None)
            assert result.code
            return result.out + result.err
        with pytest.raises(folkmoot.StorageCorrupt) as raised, folkmoot.sync.open("./data"):
            pass
        return str(raised.value)

    with folkmoot.sync.open("./data") as cluster:
        cluster.counter("n").add()
    peer, client = (f"127.0.0.1:{port}" for port in free_ports(2))
    settings = f'data_dir = "data"\npeer_address = "{peer}"\nclient_address = "{client}"'
    Path("server.toml").write_text(settings)
    flip(new := Path("data/MANIFEST").rename("data/MANIFEST.new"), 30)
    assert "`mv " not in failure()
    flip(new, 30)
    subprocess.run(["sh", "-c", re.findall("`(mv .*?)`", failure())[0]], check=True)
    with folkmoot.sync.open("./data") as cluster:
        assert cluster.counter("n").get() == 1


@pytest.mark.anyio
async def test_harmless_changes_are_no_loss(monkeypatch):
    monkeypatch.setattr(guarded, "SCAN_S", 0)
    monkeypatch.setattr(guarded, "CHECK_S", 0)
    async with folkmoot.open("./data", machines=[Tally]) as cluster:
        tally = cluster.resource(Tally, "tally")
        await tally.command(Tally.add)
        shutil.copytree("data", "links", copy_function=os.link)
        newest("log/*").touch()
        await anyio.Path("data/log/notes.txt").touch()
        replace("data/MANIFEST")
        for name in "LOCK", "applied":
            await anyio.Path("data", name).unlink(missing_ok=True)
        assert await tally.command(Tally.add) == 2


@pytest.mark.anyio
@pytest.mark.parametrize("machines", [[], [Tally]])
async def test_closing_after_the_directory_was_removed(machines):
    async with folkmoot.open("./data", machines=machines) as cluster:
        await cluster.map("flags").set("open", True)
        shutil.rmtree("data")
    assert not await anyio.Path("data").exists()


@pytest.mark.anyio
@pytest.mark.slow
@pytest.mark.rotating
async def test_an_embedded_node_does_not_outlive_its_directory(monkeypatch):
    monkeypatch.setattr(guarded, "CLOSE_S", 0)
    with pytest.raises(folkmoot.StorageError, match="moved, removed or replaced"):  # noqa: PT012
        async with Node(NodeConfig(data_dir="data")) as node:
            shutil.rmtree("data")
            with anyio.fail_after(30):
                await node.wait_stopped()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("mistake", "pattern", "is_lost", "has_backup"),
    [
        rotating(replace, "log/*", True, True),
        rotating(os.unlink, "MANIFEST", True, True),
        rotating(replace, "hard_state", True, True),
        rotating(lambda _: shutil.rmtree("data"), "log/*", True, True),
        rotating(overwrite, "log/*", True, False),
        rotating(truncate, "log/*", True, False),
        rotating(flip, "log/*", False, False),
        (flip, "prefix/*.items", False, False),
        rotating(lambda path: flip(path, 20), "prefix/*.items", False, False),
        rotating(truncate, "prefix/*.items", False, False),
    ],
)
def test_a_sole_server_reports_it_and_its_data_is_saved(
    mistake, pattern, is_lost, has_backup, monkeypatch
):
    monkeypatch.setattr(guarded, "SCAN_S", 0)
    monkeypatch.setattr(guarded, "CHECK_S", 0)
    with sole_server() as (cluster, url):
        mistake(path := newest(pattern))
        saving = cli("snapshot save saved.fm", 0 if has_backup else 74, url=url)
        assert path.name in cli("check", 2, url=url).text
        assert json.loads(cli("status --json", None, url=url).out)["health"] == "degraded"
        if is_lost:
            with pytest.raises(folkmoot.StorageError, match="writes are refused"):
                cluster.counter("n").add()
        else:
            assert cluster.counter("n").add() == 1
        if has_backup:
            cli("snapshot restore saved.fm --no-successor --embedded --data-dir new")
        else:
            assert path.name in saving.err
            assert "folkmoot export --all -o FILE" in saving.err
            cli("export --all -o saved.jsonl", url=url)
            cli("snapshot restore earlier.fm --no-successor --embedded --data-dir new")
            cli("import saved.jsonl --replace", url="shared://./new")
    with folkmoot.sync.open("./new") as cluster:
        assert dict(cluster.map("plans").items()) == dict(cluster.map("recent").items()) == PLANS


@pytest.mark.slow
@pytest.mark.rotating
def test_a_removed_snapshot_file_is_reported_and_still_saved(monkeypatch):
    monkeypatch.setattr(guarded, "SCAN_S", 0)
    monkeypatch.setattr(guarded, "CHECK_S", 0)
    with sole_server() as (_, url):
        newest("prefix/*.items").unlink()
        assert ".items was removed" in cli("check", 2, url=url).text
        cli("snapshot save saved.fm", url=url)
    cli("snapshot inspect saved.fm")


@pytest.mark.slow
def test_a_server_that_stops_without_its_snapshot_saves_its_data():
    with sole_server() as (cluster, _):
        shutil.rmtree("data/prefix")
        assert cluster.counter("n").add() == 1
    with folkmoot.sync.open(newest("saved-*")) as cluster:
        assert (dict(cluster.map("plans").items()), cluster.counter("n").get()) == (PLANS, 1)


@pytest.mark.slow
@pytest.mark.rotating
@pytest.mark.parametrize("is_compacted", [False, True])
def test_the_report_ends_when_the_file_is_intact_again(is_compacted, monkeypatch):
    monkeypatch.setattr(compaction_policy, "RETRY_S", 0.3)
    with sole_server() as (_, url):
        if is_compacted:
            cli("snapshot save unused.fm", url=url)
        flip(path := newest("prefix/*.items" if is_compacted else "log/*"))
        cli("snapshot save saved.fm", 74, url=url)
        assert path.name in cli("check", 2, url=url).text
        flip(path)
        wait_until(lambda: cli("snapshot save saved.fm", None, url=url).code == 0)
        assert path.name not in cli("check", None, url=url).text


@pytest.mark.slow
@pytest.mark.rotating
@pytest.mark.parametrize("is_lost", [False, True])
def test_a_member_is_replaced(is_lost, monkeypatch):
    with ready_cluster() as servers, folkmoot.sync.open(servers.url) as cluster:
        wait_until(lambda: is_whole(servers))
        url, server, data = servers.url, servers.server(3), servers.directory / "node-3"
        cli("leader transfer 3", url=url)
        cluster.map("plans").set_many(PLANS)
        cli("snapshot save earlier.fm", url=url)
        if is_lost:
            replace(newest("log/*", data))
            assert cluster.counter("n").add() == 1
            wait_until(lambda: not server.running)
            assert "--join ADDRESS" in server.log_path.read_text()
        else:
            flip(newest("prefix/*.items", data))
            assert "--join ADDRESS" in cli("snapshot save saved.fm", 74, url=url).err
            assert "member 3 has a damaged file" in cli("check", 2, url=url).text
            assert cluster.counter("n").add() == 1
            server.kill()
        shutil.move(data, "damaged")
        with monkeypatch.context() as patch:
            patch.setenv("FOLKMOOT_JOIN_ADDRESSES", servers.addresses[0])
            server.start()
        wait_until(lambda: is_whole(servers))
        cli("snapshot save saved.fm", url=url)
        assert "damaged" not in cli("check", None, url=url).text
        assert (cluster.map("plans").size(), cluster.counter("n").get()) == (len(PLANS), 1)


@pytest.mark.parametrize("url", ["./data", pytest.param("shared://./data", marks=pytest.mark.slow)])
def test_opening_a_directory_mentions_its_saved_copy(url, caplog):
    for name in "./data", "./data/saved-1", url:
        assert "snapshot save" not in caplog.text
        with folkmoot.sync.open(name) as cluster:
            cluster.counter("c").add()
    assert wait_until(lambda: caplog.text.count("saved-1` turns it into a backup")) == 1
