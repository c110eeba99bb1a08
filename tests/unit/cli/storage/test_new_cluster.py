"""What `snapshot restore` and `recover` guarantee about the new cluster, and what they warn of."""

import json
import shutil
from pathlib import Path

import pytest

import folkmoot.sync
from folkmoot.cli.local.processes import plan
from tests.support.cli.in_process import plant
from tests.support.cli.member_files import printed, write_member_files
from tests.support.cli.runner import cli
from tests.support.polling import wait_until

RESTORE = "snapshot restore backup --embedded --data-dir new"
RECOVER = "recover data --to new --force-new-cluster --yes --address a:1,a:2"
both_commands = pytest.mark.parametrize("line", [RESTORE, RECOVER], ids=["restore", "recover"])


@pytest.fixture(autouse=True)
def saved_index(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    plant("data")
    return save()


def save():
    return json.loads(cli("snapshot save backup --data data --force --json").out)["index"]


def inspect(directory):
    return json.loads(cli(f"log inspect {directory} --json").out)


def issue():
    with folkmoot.sync.open("./new") as cluster, cluster.lock("ledger") as held:
        return held.token, cluster.id_generator("orders").block(100)


@pytest.mark.heavy
@both_commands
def test_a_second_restore_issues_higher_tokens_and_ids(line):
    cli(f"{RESTORE} --no-successor")
    old_token, old_ids = issue()
    Path("new").rename("replaced")
    cli(f"{line} --after replaced")
    token, ids = issue()
    assert token > old_token
    assert ids[0] > old_ids[-1]


@pytest.mark.heavy
@both_commands
@pytest.mark.parametrize("after", [1, 7000])
def test_the_whole_bump_is_added_to_the_greater_index(line, after, saved_index):
    done = cli(f"{line} --after {after} --bump 50")
    assert inspect("new")["compaction_index"] == max(after, saved_index) + 50
    assert ("--after has no effect" in done.err) == (after == 1)


@pytest.mark.heavy
@both_commands
@pytest.mark.parametrize("option", ["", "--bump 5", "--after data --no-successor"])
def test_either_after_or_no_successor_is_required(line, option):
    assert "--no-successor" in cli(f"{line} {option}", 2).err
    assert not Path("new").exists()
    cli(f"{line} --no-successor")


@pytest.mark.heavy
def test_the_other_members_get_the_same_index_from_the_printed_options():
    cli(f"{RESTORE} --no-successor")
    line = "snapshot restore backup --member 1=a:1,a:2 --member 2=b:1,b:2"
    done = cli(f"{line} --data-dir one --after new --bump 70")
    cli(f"{line} --data-dir two --node-id 2 {' '.join(printed(done.err, 'members with: '))}")
    wanted = inspect("new")["log_last_index"] + 70
    assert inspect("one")["compaction_index"] == inspect("two")["compaction_index"] == wanted


@pytest.mark.heavy
@pytest.mark.parametrize("pattern", ["MANIFEST", "log/*", "prefix/*"])
def test_after_accepts_a_damaged_directory(pattern):
    cli(f"{RESTORE} --no-successor")
    for file in Path("new").rename("damaged").glob(pattern):
        file.write_bytes(b"overwritten")
    assert "is damaged" in cli(f"{RESTORE} --after damaged").err
    assert inspect("new")["compaction_index"] > 2_000_000_000


@pytest.mark.heavy
def test_after_finds_a_directory_that_was_moved_into_an_earlier_one():
    cli(f"{RESTORE} --no-successor")
    shutil.move("new", "data")
    cli(f"{RESTORE} --after data")
    assert inspect("new")["compaction_index"] > 2_000_000_000


@pytest.mark.heavy
def test_a_wrong_after_creates_nothing():
    Path("7").mkdir()
    problems = {
        "missing": "neither a directory nor",
        "''": "neither a directory nor",
        "backup": "neither a directory nor",
        "-1": "neither a directory nor",
        "9" * 20: "not in the range",
        "7": "write ./7",
        "./7": "no readable log",
        "data": "is in use",
    }
    with folkmoot.sync.open("./data") as cluster:
        cluster.counter("open").add()
        for after, problem in problems.items():
            assert problem in cli(f"{RESTORE} --after {after}", code=2).err
    assert not Path("new").exists()


@pytest.mark.heavy
@both_commands
def test_work_that_can_repeat_is_named(line):
    with folkmoot.sync.open("./data") as cluster:
        runs = []
        with cluster.schedule("billing", every=0.01).worker(runs.append):
            wait_until(lambda: runs)
        cluster.schedule("billing").run_now()
        cluster.queue("mail").put("later", delay=3600)
        cluster.map("celery-beat/shop/runs").set("report", 1.0)
        cluster.map("channels/named/thumbnails").set("1", "message")
        cluster.topic("without a cursor").publish(1)
        with cluster.topic("news").cursor("reader", since=0):
            cluster.topic("news").publish(1)
    save()
    work = json.loads(cli(f"{line} --no-successor --json").out)["can_repeat"]
    assert work == {
        "schedule": ["billing"],
        "scheduler_runs": ["celery-beat/shop/runs"],
        "queue": ["mail"],
        "topic": ["news"],
        "channels": ["channels/named/thumbnails"],
    }
    shutil.rmtree("new")
    warnings = cli(f"{line} --no-successor", url="folkmoot://127.0.0.1:1").err
    url = f"shared://{Path('new').absolute()}" if line == RESTORE else "folkmoot://a:2"
    assert printed(warnings, "resource delete NAME") == ["--url", url]
    assert all(repr(name) in warnings for (name,) in work.values())


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("limit", "needed", "refused"),
    [
        ("value_bytes_max", 102, "'list', 'map', 'queue', 'topic'."),
        ("key_bytes_max", 40, "'map'."),
        ("name_bytes_max", 12, "'planted-name'."),
        ("resources_max", 5, "new resources"),
    ],
)
def test_a_limit_that_the_data_exceeds_is_named(limit, needed, refused):
    with folkmoot.sync.open("./data") as cluster:
        value = "v" * 100
        cluster.map("map").set_many({"é" * 20: value, "deleted" * 9: value * 9})
        cluster.map("map").delete("deleted" * 9)
        cluster.list("list").append(value)
        cluster.queue("queue").put(value)
        cluster.topic("topic").publish(value)
    save()
    warning = cli(f"{RESTORE} --no-successor --set limits.{limit}={needed - 1}").err
    assert f"limits.{limit} is {needed - 1}, but the data needs {needed}" in warning
    assert refused in warning
    enough = cli(f"{RESTORE}-2 --no-successor --set limits.{limit}={needed}").err
    assert "the data needs" not in enough


@pytest.mark.heavy
@pytest.mark.parametrize("change", ["nothing", "directory", "address"])
def test_the_printed_start_command_keeps_the_configuration_file(change, tmp_path):
    *members, spare = plan(3, 0)
    config = write_member_files(tmp_path, members)[2]
    data = Path("data").rename(config.with_name("data"))  # of node 1, as after a rejoin
    own = spare if change == "address" else members[1]
    options = ["--address", f"{own.peer_address},{own.client_address}", "--config", config]
    options += ["--to", "new"] if change == "directory" else []
    done = cli(["recover", data, "--force-new-cluster", "--no-successor", "--yes", *options])
    start = printed(done.err, "start it: folkmoot ")
    assert start[:3] == ["server", "--config", str(config)]
    assert bool(start[3:]) == ("does not describe" in done.err) == (change != "nothing")
    cli([*start, "--check"])


def test_recover_removes_the_working_files_of_a_killed_attempt(tmp_path):
    shutil.copytree("data", "new.backup.partial.0123abcd.work.partial")
    for name in "new.backup.partial.0123abcd.partial", "new.backup.partial.mine.partial":
        Path(name).touch()
    cli(f"{RECOVER} --no-successor")
    assert [one.name for one in tmp_path.glob("new.*")] == ["new.backup.partial.mine.partial"]
