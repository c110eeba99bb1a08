"""Every command against a real cluster of three servers."""

import contextlib
import io
import json
import os
import re
import select
import shlex
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import anyio
import pytest

import folkmoot
import folkmoot.sync
from folkmoot.cli.common.exits import ExitCode
from folkmoot.cli.local.processes import LocalCluster
from folkmoot.core.errors import Unavailable
from folkmoot.primitives.coordination.latch import Latch
from folkmoot.primitives.messaging.queue import Queue
from tests.support.cli.runner import Done, cli
from tests.support.polling import wait_until
from tests.support.processes import run_python
from tests.support.servers import ready_cluster


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with ready_cluster(nodes=3) as found:
        yield found
        anyio.run(found.stop)


Run = Callable[..., Done]


@pytest.fixture
def run(cluster: LocalCluster, capfd: pytest.CaptureFixture[str]) -> Run:
    """Run a command line in this process; its output is a pipe's."""

    def run(*arguments: str) -> Done:
        done = cli(arguments, code=None, url=cluster.url, capture=capfd)
        assert "Traceback" not in done.err
        return done

    return run


Start = Callable[..., subprocess.Popen[str]]


@pytest.fixture
def start(cluster: LocalCluster) -> Iterator[Start]:
    """Start a command line as a process, which does not outlive the test."""
    with contextlib.ExitStack() as stack:

        def start(*arguments: str, **more: Any) -> subprocess.Popen[str]:
            process = stack.enter_context(
                subprocess.Popen(
                    [sys.executable, "-m", "folkmoot.cli", "--url", cluster.url, *arguments],
                    stdout=subprocess.PIPE,
                    text=True,
                    **more,
                )
            )
            stack.callback(process.kill)
            return process

        yield start


def test_a_value_is_set_read_listed_and_deleted(run: Run) -> None:
    absent = "folkmoot: 'k' is not in map 'a'"
    assert run("get", "a", "k") == Done(1, "", f"{absent}: there is no such map\n")
    revision = int(run("set", "a", "k", "hällo").out)
    assert run("get", "a", "k").out == "hällo\n"
    assert json.loads(run("get", "a", "k", "--json").out) == {
        "key": "k",
        "value": "hällo",
        "version": revision,
        "ttl": None,
    }
    refused = run("set", "a", "k", "x", "--if-version", "1")
    assert refused.code == ExitCode.REFUSED
    assert run("set", "a", "k", "new", "--if-version", str(revision)).code == 0
    run("set", "a", "other", "x")
    assert run("keys", "a").out == "k\nother\n"
    assert json.loads(run("keys", "a", "--prefix", "o", "--json").out) == ["other"]
    assert run("del", "a", "k").code == 0
    assert run("del", "a", "k") == Done(ExitCode.REFUSED, "", f"{absent}\n")


def test_a_text_is_what_a_program_would_have_stored(run: Run, cluster: LocalCluster) -> None:
    async def read() -> tuple[object, object]:
        async with folkmoot.open(cluster.url) as found:
            texts, raw = found.map("text", str), found.map("raw", codec="bytes")
            await found.map("data").set("k", {"n": [1, None]})
            return await texts.get("k"), await raw.get("k")

    run("set", "text", "k", "v")
    run("set", "raw", "k", "v", "--raw")
    assert anyio.run(read) == ("v", b"v")
    assert run("get", "raw", "k", "--raw").out == "v", "nothing is added"
    assert run("get", "data", "k").out == '{"n": [1, null]}\n'


def test_bytes_that_are_no_text_have_to_be_called_so(run: Run) -> None:
    wrong = run("set", "a", "k", os.fsdecode(b"\xff"))
    assert wrong.code == ExitCode.USAGE
    assert "use --type bytes" in wrong.err
    assert run("set", "bytes", "k", os.fsdecode(b"\xff"), "--raw").code == 0
    assert json.loads(run("get", "bytes", "k", "--raw", "--json").out)["value"] == {
        "base64": "/w=="
    }


def test_a_typed_map_cannot_be_poisoned_and_shows_what_was(run: Run, cluster: LocalCluster) -> None:
    async def write() -> None:
        async with folkmoot.open(cluster.url) as found:
            await found.map("stock", int).set("apples", 3)
            await found.map("documents", codec="json").set("a", {"n": 1})

    async def read() -> tuple[object, object]:
        async with folkmoot.open(cluster.url) as found:
            documents = found.map("documents", codec="json")
            return await found.map("stock", int).get("pears"), await documents.get("b")

    anyio.run(write)
    refused = run("set", "stock", "pears", "many")
    assert refused.code == ExitCode.USAGE
    assert "map 'stock' holds whole numbers, but 'many'" in refused.err
    assert run("set", "stock", "pears", "-4").code == 0
    assert run("set", "documents", "b", '{"n": 2}').code == 0
    assert anyio.run(read) == (-4, {"n": 2})
    run("set", "stock", "odd", os.fsdecode(b"\xff\xfe"), "--raw")
    lines = run("watch", "stock", "--initial", "--count", "1").out.splitlines()
    assert [line.split("\t")[2:] for line in lines[1:]] == [
        ["apples", "3"],
        ["odd", '{"base64": "//4="}'],
        ["pears", "-4"],
    ]


def test_a_configuration_keeps_the_kind_of_each_value(run: Run, cluster: LocalCluster) -> None:
    """`set flags on False` stored the text "False", which is true."""

    async def write() -> None:
        async with folkmoot.open(cluster.url) as found:
            await found.map("flags").set_many({"on": True, "pause": 3, "url": "x"})

    anyio.run(write)
    assert run("set", "flags", "on", "False").code == 0
    refused = run("set", "flags", "pause", "0.5")
    assert refused.code == ExitCode.USAGE
    assert "holds a whole number under 'pause', but '0.5' has a different type" in refused.err
    values = [
        json.loads(run("get", "flags", key, "--json").out)["value"] for key in ("on", "pause")
    ]
    assert values == [False, 3]


def test_a_text_that_reads_like_an_object_is_told(run: Run) -> None:
    told = "stored as a string: with --type json it is an object\n"
    assert run("set", "new-jobs", "1", '{"kind": "mail"}').code == ExitCode.USAGE
    run("set", "new-jobs", "0", "text")
    first = run("set", "new-jobs", "1", '{"kind": "mail"}')
    assert (first.code, first.err) == (0, f"folkmoot: '1' is {told}")
    assert run("set", "new-jobs", "1", '{"kind": "news"}').err == "", "it was told"
    assert run("set", "newer-jobs", "1", '{"kind": "mail"}', "--type", "json").err == ""
    assert run("pub", "new-news", '{"kind": "mail"}').code == ExitCode.USAGE


def test_messages_are_of_the_kind_of_the_newest(run: Run) -> None:
    run("pub", "numbers", "1", "--type", "int")
    assert run("pub", "numbers", "one").code == ExitCode.USAGE
    run("pub", "numbers", "-2", "--type", "int")
    found = run("sub", "numbers", "--since", "0", "--count", "2", "--json").out.splitlines()
    assert [json.loads(line)["value"] for line in found] == [1, -2]


def test_a_whole_map_is_printed_page_by_page(run: Run, cluster: LocalCluster) -> None:
    stored = {f"n-{number:04}": number for number in range(5000)}
    large = {f"large-{number}": "x" * 100_000 for number in range(6)}

    async def write() -> None:
        async with folkmoot.open(cluster.url) as found:
            await found.map("whole").set_many(stored)
            await found.map("whole").set_many(large)

    anyio.run(write)
    everything = large | stored
    lines = run("items", "whole").out.splitlines()
    assert lines == [f"{key}\t{value}" for key, value in everything.items()]
    found = map(json.loads, run("items", "whole", "--json").out.splitlines())
    assert {one["key"]: one["value"] for one in found} == everything
    assert run("items", "whole", "--prefix", "n-000").out == "".join(
        f"n-000{number}\t{number}\n" for number in range(10)
    )


def test_one_key_is_one_line(run: Run) -> None:
    run("set", "lines", "a\nb\t\\", "x\ny")
    assert run("keys", "lines").out == "a\\nb\\t\\\\\n"
    assert run("get", "lines", "a\nb\t\\").out == "x\ny\n", "one value alone is as it is"


@pytest.mark.parametrize("arguments", ["watch quiet", "sub quiet-topic", "status --watch --json"])
def test_a_stream_ends_with_its_reader(run: Run, cluster: LocalCluster, arguments: str) -> None:
    """Also where nothing more comes that would be written in vain."""
    run("set", "quiet", "k", "v")
    run("pub", "quiet-topic", "m")
    program = f"{shlex.quote(sys.executable)} -m folkmoot.cli --url {cluster.url} {arguments}"
    done = subprocess.run(
        ["bash", "-c", f"({program}; echo $? >&2) | true"],
        capture_output=True,
        text=True,
        timeout=20,
    )
    assert done.stderr == f"{128 + signal.SIGPIPE}\n"


def test_a_counter_is_read_added_to_and_set(run: Run) -> None:
    assert [
        run("counter", "c", *arguments).out
        for arguments in ([], ["add"], ["add", "5"], ["add", "-2"], ["set", "40"], ["get"])
    ] == ["0\n", "1\n", "6\n", "4\n", "40\n", "40\n"]
    assert json.loads(run("counter", "c", "--json").out) == {"name": "c", "value": 40}
    assert run("counter", "c", "set").code == ExitCode.USAGE
    assert run("counter", "c", "get", "3").code == ExitCode.USAGE


def test_a_name_of_another_type_is_refused_with_both(run: Run) -> None:
    run("set", "typed", "k", "v")
    refused = run("counter", "typed", "add")
    assert refused.code == ExitCode.REFUSED
    assert "map" in refused.err
    assert "counter" in refused.err


def test_a_watch_tells_what_is_there_and_what_changes(run: Run, start: Start) -> None:
    run("set", "w", "in-1", "a")
    run("set", "w", "out", "b")
    watch = start("watch", "w", "--prefix", "in-", "--initial", "--count", "3", "--json")
    assert watch.stdout is not None
    first = json.loads(watch.stdout.readline())
    assert (first["event"], first["items"]) == ("resync", {"in-1": "a"})
    run("set", "w", "out", "c")
    run("set", "w", "in-2", "d")
    run("del", "w", "in-1")
    rest = [json.loads(line) for line in watch.communicate(timeout=20)[0].splitlines()]
    told = [(event["event"], event["key"]) for event in rest]
    assert told == [("set", "in-2"), ("removed", "in-1")]
    assert watch.returncode == 0


def test_messages_are_received_once_and_in_order(run: Run, start: Start) -> None:
    first = int(run("pub", "t", "one").out)
    sub = start("sub", "t", "--since", "0", "--count", "3")
    assert sub.stdout is not None
    assert sub.stdout.readline() == f"{first}\tone\n"
    run("pub", "t", "two\tand more")
    last = int(run("pub", "t", "three").out)
    lines = sub.communicate(timeout=20)[0].splitlines()
    assert [line.split("\t")[1] for line in lines] == ["two\\tand more", "three"]
    assert run("sub", "t", "--since", str(last - 1), "--count", "1").out == f"{last}\tthree\n"


def test_a_command_runs_under_the_lock_and_its_code_is_ours(run: Run) -> None:
    done = run(
        "lock", "l", "--", "sh", "-c", "echo $FOLKMOOT_LOCK $FOLKMOOT_TOKEN $FOLKMOOT_URL; exit 3"
    )
    assert done.code == 3
    name, token, url = done.out.split()
    assert name == "l"
    assert url.startswith("folkmoot://"), "what it runs speaks to the same cluster"
    again = run("lock", "l", "--", "sh", "-c", "echo $FOLKMOOT_TOKEN")
    assert int(again.out) > int(token)


def test_semaphore_runs_at_most_as_many_commands_as_it_has_permits(
    run: Run, start: Start, tmp_path: Path
) -> None:
    def hold(name: str) -> Any:
        ready = tmp_path / name
        holder = start("semaphore", "s", "-n", "2", "--", "sh", "-c", f"touch {ready}; sleep 60")
        wait_until(ready.exists)
        return holder

    holders = [hold("one"), hold("two")]
    command = "semaphore", "s", "-n", "2", "--timeout", "0", "--", "sh", "-c"
    assert run(*command, "true").code == ExitCode.NOT_GRANTED
    holders[0].terminate()
    holders[0].wait(20)
    assert run(*command, "echo $FOLKMOOT_SEMAPHORE").out == "s\n"
    holders[1].terminate()


@pytest.mark.rotating
def test_items_are_worked_on_by_commands(run: Run) -> None:
    run("queue", "put", "q", "one")
    run("queue", "put", "q", "2", "--type", "int", "--priority", "1")
    done = run("queue", "work", "q", "--timeout", "0.2", "--", "sh", "-c", "echo $FOLKMOOT_VALUE")
    assert (done.code, done.out) == (0, "2\none\n")
    run("queue", "put", "q", "bad")
    assert "--type text" in run("queue", "put", "q", "3").err
    run("queue", "put", "q", "3", "--type", "text")
    assert [line.split("\t")[1] for line in run("queue", "next", "q").out.splitlines()] == [
        "bad",
        "3",
    ]
    failing = run("queue", "work", "q", "--timeout", "0.2", "--retry-delay", "0", "--", "false")
    assert failing.code == 0
    dead = [line.split("\t")[1:] for line in run("queue", "dead", "q").out.splitlines()]
    assert dead == [["bad", "10", "exit code 1"], ["3", "10", "exit code 1"]]
    first, second = (line.split("\t")[0] for line in run("queue", "dead", "q").out.splitlines())
    assert run("queue", "dead", "q", second, "--discard").code == 0
    assert run("queue", "dead", "q", "--retry").out.startswith(first)
    assert run("queue", "work", "q", "--once", "--", "true").code == 0
    assert run("queue", "work", "q", "--once", "--timeout", "0", "--", "true").code == 75


@pytest.mark.parametrize("option", ["--discard", "--retry"])
@pytest.mark.rotating
def test_a_dead_item_that_another_has_just_retried_is_left_alone(
    run: Run, monkeypatch: pytest.MonkeyPatch, option: str
) -> None:
    name, dead = f"race{option}", Queue.dead
    for value in ("first", "second"):
        run("queue", "put", name, value)
    run("queue", "work", name, "--timeout", "0.2", "--retry-delay", "0", "--", "false")

    async def overtaken(items: Queue[bytes], **options: Any) -> Any:
        found = await dead(items, **options)
        await items.retry(found[0])
        return found

    monkeypatch.setattr(Queue, "dead", overtaken)
    done = run("queue", "dead", name, option)
    assert "first" in run("queue", "next", name).out
    assert [line.split("\t")[1] for line in done.out.splitlines()] == ["second"]
    assert "retried or discarded by another client" in done.err


def test_a_failure_after_a_discard_says_that_it_was_applied(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    run("queue", "put", "discarded", "first")
    run("queue", "work", "discarded", "--timeout", "0.2", "--retry-delay", "0", "--", "false")

    def interrupted(*_: object) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr("folkmoot.cli.common.values.TypedValues.read", interrupted)
    done = run("queue", "dead", "discarded", "--discard", "--json")
    assert json.loads(done.err)["error"]["applied"] == "yes"


@pytest.mark.parametrize(
    ("codec", "values"), [("json", ["5", "12"]), ("bytes", ["a", "abc", "1.10"])]
)
def test_items_are_read_by_one_codec(
    run: Run, cluster: LocalCluster, codec: Any, values: list[str]
) -> None:
    """Reproduces a worker that got 53 for 5, 97 for b"a", and 1.1 for b"1.10"."""
    name = f"in {codec}"
    with folkmoot.sync.open(cluster.url) as client:
        for value in values:
            client.queue(name, codec="bytes").put(value.encode())
    work, echo = ("queue", "work", name, "--timeout", "0"), ("sh", "-c", "echo $FOLKMOOT_VALUE")
    refused = run(*work, *echo)
    assert (refused.code, refused.out) == (ExitCode.USAGE, "")
    assert f"--codec {codec}" in refused.err
    assert run(*work, "--codec", codec, *echo).out.split() == values
    run(
        "queue", "put", name, "50", "--codec", codec, "--type", "int" if codec == "json" else "text"
    )
    assert run(*work, "--codec", codec, *echo).out == "50\n"
    run("queue", "put", name, "1.10", "--codec", "bytes")
    unread = run(*work, "--codec", "msgpack", "--once", *echo)
    assert (unread.code, unread.out) == (ExitCode.NOT_EXECUTABLE, "")


def test_a_command_runs_at_its_times(run: Run, start: Start) -> None:
    assert run("cron", "each second", "no cron", "true").code == ExitCode.USAGE
    cron = start("cron", "each second", "* * * * * *", "--", "sh", "-c", "echo $FOLKMOOT_DUE")
    assert cron.stdout is not None
    first, second = int(cron.stdout.readline()), int(cron.stdout.readline())
    cron.terminate()
    cron.wait(20)
    assert second > first
    assert run("group", "nobody").out == ""


def test_a_registry_is_listed(
    run: Run, cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert "there is no registry 'shop'" in run("registry", "shop").err
    with (
        folkmoot.sync.open(cluster.url) as client,
        client.registry("shop").register("api/v2", "b:80") as ill,
        client.registry("shop").register("api", "a:80", {"zone": 1}),
    ):
        ill.set_healthy(False)
        assert json.loads(run("registry", "shop", "--json").out) == [
            {"service": "api", "address": "a:80", "is_healthy": True, "metadata": {"zone": 1}},
            {"service": "api/v2", "address": "b:80", "is_healthy": False, "metadata": {}},
        ]
        [line] = run("registry", "shop", "api").out.splitlines()
        assert line.replace(" ", "") == 'api\ta:80\ttrue\t{"zone":1}'
        assert run("registry", "shop", "web").out == ""
        assert run("registry", "shop", "").code == ExitCode.USAGE
        ill.set_metadata({"long": "x" * 500})
        monkeypatch.setattr(
            "folkmoot.cli.common.output.Output.is_terminal",
            property(lambda _: True, lambda *_: None),
            raising=False,
        )
        shown = run("registry", "shop").out
        assert ("metadata" in shown, shown.count("x")) == (True, 500)


def test_a_lock_is_taken_from_a_holder_that_does_not_end(run: Run, start: Start) -> None:
    assert run("unlock", "stuck").code == ExitCode.REFUSED, "nobody holds it"
    holder = start("lock", "stuck", "--", "sh", "-c", "echo $FOLKMOOT_TOKEN; exec sleep 60")
    assert holder.stdout is not None
    token = holder.stdout.readline()
    assert run("unlock", "stuck").out == token
    assert holder.wait(20) == ExitCode.GRANT_LOST
    assert run("unlock", "stuck").code == ExitCode.REFUSED


def test_a_lost_lock_is_explained(run: Run, start: Start) -> None:
    assert run("explain", "no-lock").code == ExitCode.REFUSED
    holder = start("lock", "taken", "--", "sh", "-c", "echo $FOLKMOOT_TOKEN; exec sleep 60")
    assert holder.stdout is not None
    token = holder.stdout.readline().strip()
    assert run("explain", "taken", "--token", token).code == ExitCode.REFUSED, "it has not ended"
    assert run("unlock", "taken").out == f"{token}\n"
    assert " took it from " in run("explain", "taken", "--token", token).out
    rows = [line.split("\t") for line in run("explain", "taken").out.splitlines()]
    assert [row[1] for row in rows] == ["granted", "taken"]
    assert rows[0][0] > "2026", "the time of day"
    assert {row[3] for row in rows} == {token}
    found = json.loads(run("explain", "taken", "--json").out)
    assert [one["what"] for one in found["happenings"]] == ["granted", "taken"]


def test_a_lock_that_is_held_is_waited_for_in_vain(run: Run, start: Start, tmp_path: Path) -> None:
    ready = tmp_path / "ready"
    holder = start("lock", "busy", "--", "sh", "-c", f"touch {ready}; exec sleep 60")
    try:
        wait_until(ready.exists)
        waited = run("lock", "busy", "--timeout", "0.2", "--", "touch", str(tmp_path / "ran"))
        assert waited.code == ExitCode.NOT_GRANTED
        assert not (tmp_path / "ran").exists()
        found = json.loads(run("inspect", "busy", "--json").out)
        assert found["type"] == "lock"
        assert str(holder.pid) in found["description"]["holder"]["client"]
        assert "description.holder.token" in run("inspect", "busy").out
    finally:
        holder.terminate()
    assert holder.wait(timeout=20) == 128 + 15, "SIGTERM was passed on to the command"
    assert run("lock", "busy", "--timeout", "2", "--", "true").code == 0, "it was released"
    assert run("lock", "busy", "--timeout", "0", "--", "true").code == 0, "it asks, and waits not"


def test_a_command_that_does_not_exist_takes_no_lock(run: Run) -> None:
    done = run("lock", "l2", "--", "no-such-command")
    assert (done.code, done.err) == (127, "folkmoot: no-such-command was not found\n")
    assert "l2" not in run("ls").out


@pytest.mark.parametrize("how", ["lock", "elect"])
@pytest.mark.rotating
def test_sigterm_frees_it_though_the_command_hangs(start: Start, tmp_path: Path, how: str) -> None:
    """Else it would be held until the session expires, or for ever."""
    ready, next_one = tmp_path / "ready", tmp_path / "next"
    script = f"trap '' TERM INT; touch {ready}; while :; do sleep 0.05; done"
    options = ("--session-timeout", "60", "--stop-timeout", "0.5")
    holder = start(how, f"hangs-{how}", *options, "--", "sh", "-c", script)
    wait_until(ready.exists)
    waiter = start(how, f"hangs-{how}", "--", "touch", str(next_one))
    time.sleep(1)
    assert not next_one.exists()
    holder.terminate()
    assert holder.wait(timeout=20) == 128 + signal.SIGKILL
    assert waiter.wait(timeout=20) == 0


def test_cron_remembers_sigterm_when_its_grant_is_lost(
    run: Run, start: Start, tmp_path: Path
) -> None:
    ready, told = tmp_path / "ready", tmp_path / "told"
    script = f"trap 'touch {told}' TERM; touch {ready}; while :; do sleep 0.05; done"
    options = ("--session-timeout", "2", "--grace", "0.2", "--stop-timeout", "60")
    cron = start("cron", *options, "winding-up", "* * * * * *", "sh", "-c", script)
    wait_until(ready.exists)
    cron.terminate()
    wait_until(told.exists)
    cron.send_signal(signal.SIGSTOP)

    def is_lost() -> bool:
        return not json.loads(run("inspect", "winding-up", "--json").out)["description"]["worker"]

    wait_until(is_lost)
    cron.send_signal(signal.SIGCONT)
    assert cron.wait(timeout=20) == ExitCode.OK


def test_waiting_is_given_up_on_sigterm(run: Run, start: Start, tmp_path: Path) -> None:
    ready = tmp_path / "ready"
    holder = start("lock", "queue", "--", "sh", "-c", f"touch {ready}; exec sleep 60")
    try:
        wait_until(ready.exists)
        waiter = start("lock", "queue", "--", "true")

        def waiting() -> int:
            found = json.loads(run("inspect", "queue", "--json").out)
            return int(found["description"]["waiting"])

        wait_until(lambda: waiting() == 1)
        waiter.terminate()
        assert waiter.wait(timeout=20) == 128 + 15
        assert waiting() == 0, "withdrawn at once, not when its session expires"
    finally:
        holder.terminate()
        holder.wait(timeout=20)


@pytest.mark.parametrize("how", ["lock", "elect"])
@pytest.mark.rotating
def test_a_waiting_command_keeps_waiting_after_it_loses_its_session(
    run: Run, start: Start, tmp_path: Path, how: str
) -> None:
    """Reproduces a machine in reserve that was gone after an outage, when it was needed."""
    ready, next_one = tmp_path / "ready", tmp_path / "next"
    holder = start(how, f"lost-{how}", "--", "sh", "-c", f"touch {ready}; exec sleep 60")
    wait_until(ready.exists)
    short = ("--session-timeout", "1", "--grace", "0.2")
    waiter = start(how, f"lost-{how}", *short, "--", "touch", str(next_one))

    def waiting() -> bool:
        description = json.loads(run("inspect", f"lost-{how}", "--json").out)["description"]
        return bool(description["waiting"])

    wait_until(waiting)
    waiter.send_signal(signal.SIGSTOP)
    wait_until(lambda: not waiting())
    waiter.send_signal(signal.SIGCONT)
    wait_until(waiting)
    assert waiter.poll() is None
    holder.terminate()
    assert waiter.wait(timeout=20) == 0
    assert next_one.exists()


def test_a_leader_runs_its_command_and_the_next_takes_over(
    run: Run, start: Start, tmp_path: Path
) -> None:
    script = f"echo $FOLKMOOT_ELECTION $FOLKMOOT_TOKEN >> {tmp_path}/leaders; exec sleep 60"
    first = start("elect", "e", "--value", "me", "--", "sh", "-c", script)
    leaders = tmp_path / "leaders"
    wait_until(lambda: leaders.exists() and leaders.read_text().count("\n") == 1)
    found = json.loads(run("inspect", "e", "--json").out)
    assert found["description"]["leader"]["value"] == "me"
    second = start("elect", "e", "--", "sh", "-c", script)
    first.terminate()
    assert first.wait(timeout=20) == 128 + 15
    wait_until(lambda: leaders.read_text().count("\n") == 2)
    second.terminate()
    second.wait(timeout=20)
    tokens = [int(line.split()[1]) for line in leaders.read_text().splitlines()]
    assert tokens[0] < tokens[1]


def test_resources_are_listed_by_prefix(run: Run) -> None:
    for name in ("list/a", "list/b", "other"):
        run("set", name, "k", "v")
    lines = [line.split("\t")[:2] for line in run("ls", "list/").out.splitlines()]
    assert lines == [["list/a", "map"], ["list/b", "map"]]
    assert {row["name"] for row in json.loads(run("ls", "--json").out)} >= {"list/a", "other"}
    assert run("inspect", "nothing").code == ExitCode.REFUSED


@pytest.mark.parametrize(
    ("arguments", "out", "kind"),
    [
        ("keys", "", "map"),
        ("keys --prefix a", "", "map"),
        ("items", "", "map"),
        ("counter", "0\n", "counter"),
    ],
)
def test_a_name_that_does_not_exist_is_said_to_be_none(
    run: Run, arguments: str, out: str, kind: str
) -> None:
    """It is empty, as for a program; but it may be a slip."""
    said = f"folkmoot: there is no {kind} 'nobodys'\n"
    assert run(*arguments.split(), "nobodys") == Done(0, out, said)
    assert run(*arguments.split(), "nobodys", "--json").err == ""


def test_the_status_has_one_line_for_each_member(run: Run) -> None:
    lines = run("status").out.splitlines()
    assert [line.split("\t")[0] for line in lines] == ["1", "2", "3"]
    assert sorted(line.split("\t")[1] for line in lines) == ["follower", "follower", "leader"]
    found = json.loads(run("status", "--json").out)
    assert all(member["lag"] is not None for member in found["members"])
    assert run("status", "--sessions", "--json").code == 0


def test_a_benchmark_prints_rates_and_leaves_nothing_behind(run: Run) -> None:
    rows = json.loads(run("bench", "--seconds", "0.2", "--tasks", "4", "--json").out)
    assert len(rows) == 4
    assert all(row["per_second"] > 0 and row["errors"] == 0 for row in rows)
    assert "folkmoot-bench" not in run("ls").out


def test_a_lost_lock_ends_the_command_with_79_before_another_has_it(
    cluster: LocalCluster, start: Start, tmp_path: Path
) -> None:
    """Its client cannot reach the cluster any more: here, as all of the servers stand still."""
    ready, ended = tmp_path / "ready", tmp_path / "ended"
    script = (
        f"trap 'date +%s.%N > {ended}; exit 0' TERM; touch {ready}; while :; do sleep 0.05; done"
    )
    times = ("--session-timeout", "2", "--grace", "0.5")
    holder = start("lock", "lost", *times, "--", "sh", "-c", script)
    wait_until(ready.exists)
    stopped = time.monotonic()
    for server in cluster.servers:
        server.signal(signal.SIGSTOP)

    def wake_all() -> None:
        for server in cluster.servers:
            server.signal(signal.SIGCONT)

    wake = threading.Timer(4, wake_all)
    wake.start()
    try:
        wait_until(ended.exists)
        assert time.monotonic() - stopped < 2.0, "before the session's timeout is over"
        assert holder.wait(timeout=20) == ExitCode.GRANT_LOST
    finally:
        wake.join()
        holder.kill()
    anyio.run(cluster.wait_ready, 30.0)


@pytest.mark.rotating
def test_the_demo_in_a_pipe_ends_with_0_and_says_that_nothing_was_lost() -> None:
    done = run_python("-m", "folkmoot.cli", "demo", "--quick", timeout=55)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "Nothing was lost." in done.stdout
    assert "the leader, was killed" in done.stdout
    assert "is back and has caught up" in done.stdout
    assert "\x1b" not in done.stdout, "no colours in a pipe"


def test_a_latch_from_the_shell(run: Run, start: Start) -> None:
    assert run("latch", "ready").out == "not set yet\n"
    assert run("latch", "ready", "set", "2").out == "2\n"
    assert run("latch", "ready", "wait", "--timeout", "0").code == ExitCode.NOT_GRANTED
    waiting = start("latch", "ready", "wait")
    assert run("latch", "ready", "down").out == "1\n"
    assert json.loads(run("latch", "ready", "down", "--json").out) == {"name": "ready", "left": 0}
    assert waiting.wait(10) == ExitCode.OK
    assert run("latch", "ready", "set").code == ExitCode.USAGE
    assert run("latch", "ready", "wait", "3").code == ExitCode.USAGE


def test_a_session_is_shown_and_ended(
    run: Run, start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    holder = start("lock", "owned", "--", "sh", "-c", "echo held; exec sleep 60")
    assert holder.stdout is not None
    assert holder.stdout.readline() == "held\n"
    number = json.loads(run("locks", "owned", "--json").out)[0]["holders"][0]["session"]
    show, end = ("session", "show", str(number)), ("session", "end", str(number))
    first, *_, last = run(*show).out.splitlines()
    assert (first, last) == (f"session_id\t{number}", "owns\towned\tlock\tholds\t1")
    assert json.loads(run(*show, "--json").out)["owns"][0]["counts"] == {"holds": 1}
    with monkeypatch.context() as patch:
        patch.setattr(sys.stdout, "isatty", lambda: True)
        assert "how many" in run(*show).out
    assert run("session", "show", "1").code == ExitCode.REFUSED  # and not the next one
    assert run("session", "end", "0").code == ExitCode.USAGE

    assert json.loads(run(*end, "--json").out) == {"ended": number}
    assert holder.wait(30) == ExitCode.GRANT_LOST
    for done in run(*end), run(*show):
        assert (done.code, done.out) == (ExitCode.REFUSED, "")
        assert f"there is no session {number}" in done.err


@pytest.mark.parametrize("reader", ["stalls", "has gone"])
def test_a_command_is_guarded_whatever_becomes_of_warnings(start: Start, reader: str) -> None:
    """Reproduces two holders: the loop that was to end the command waited for standard error."""
    reading, writing = os.pipe()
    with open(reading, "rb") as pipe, open(writing, "wb") as errors:
        if reader == "has gone":
            pipe.close()
        while reader == "stalls" and select.select([], [errors], [], 0)[1]:
            os.write(writing, bytes(select.PIPE_BUF))
        # What is left behind is warned of, and then ended.
        job = "(trap 'echo ended; exit' TERM; echo; sleep 20 & wait) 2>&- & sleep 0.2; exit 7"
        holder = start("lock", reader, "--stop-timeout", "0.5", "sh", "-c", job, stderr=errors)
        assert holder.communicate(timeout=15)[0] == "\nended\n"
        assert holder.returncode == 7


def test_a_stream_obeys_sigterm_while_its_pipe_is_full(run: Run, start: Start) -> None:
    for key in "ab":  # unbuffered, a signal cuts one write short
        run("set", "wide", key, "x" * 300_000)
    watch = start("watch", "wide", "--initial")
    assert watch.stdout is not None
    assert watch.stdout.read(100)  # it is within the write of the first value
    watch.terminate()
    assert watch.wait(10) == 128 + signal.SIGTERM


def test_a_command_inherits_descriptors(start: Start) -> None:
    with open(os.devnull) as given:
        look = ("test", "-e", f"/dev/fd/{given.fileno()}")
        assert start("lock", "given", *look, pass_fds=[given.fileno()]).wait(20) == 0


def test_the_childs_exit_code_is_returned_even_if_sigchld_was_ignored(start: Start) -> None:
    def ignore() -> None:
        signal.signal(signal.SIGCHLD, signal.SIG_IGN)

    assert start("lock", "ignored", "sh", "-c", "exit 7", preexec_fn=ignore).wait(20) == 7


@pytest.mark.parametrize(
    ("write", "read"),
    [
        ("set dash k", "get dash k"),
        ("queue put dashes", "queue next dashes"),
        ("pub dashed", "sub dashed --since 0 --count 2"),
    ],
)
def test_a_minus_behind_two_is_the_value(
    run: Run, monkeypatch: pytest.MonkeyPatch, write: str, read: str
) -> None:
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(b"piped")))
    run(*write.split(), "--", "-")
    assert sys.stdin.buffer.tell() == 0
    run(*write.split(), "-")
    assert "piped" in run(*read.split()).out


def test_a_producer_may_name_the_limits_of_its_queue(run: Run) -> None:
    run("queue", "put", "--attempts", "3", "--size", "7", "limited", "x")
    found = run("inspect", "limited").out
    assert re.search(r"attempts_max\W+3", found)
    assert re.search(r"size_max\W+7", found)


def test_a_worker_that_cannot_run_its_command_leaves_the_items(run: Run, tmp_path: Path) -> None:
    script = tmp_path / "no shebang"
    script.write_text("true\n")
    script.chmod(0o700)
    run("queue", "put", "kept", "a")
    before = run("queue", "next", "kept").out
    work = ("queue", "work", "kept", "--timeout", "0", "--retry-delay", "0")
    assert run(*work, str(script)).code == ExitCode.NOT_EXECUTABLE
    assert run("queue", "next", "kept").out == before
    stopped = run(*work, "sh", "-c", "kill $PPID; sleep 20")
    assert stopped.err == f"folkmoot: item {before.split()[0]} was put back\n"
    assert run("queue", "next", "kept").out == before


async def unavailable(*args: object, **options: object) -> None:
    raise Unavailable("cut off")


def test_a_latch_is_not_read_after_a_write(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Latch, "describe", unavailable)
    assert run("latch", "unread", "set", "3") == Done(0, "3\n", "")
    assert run("latch", "unread", "down") == Done(0, "2\n", "")


@pytest.mark.rotating
def test_a_change_that_fails_halfway_says_so(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    run("queue", "put", "half", "a")
    run("queue", "put", "half", "b")
    run("queue", "work", "half", "--timeout", "0.2", "--retry-delay", "0", "false")
    steps: list[Any] = [Queue.discard, unavailable, unavailable]

    async def once(*args: Any, **options: Any) -> Any:
        return await steps.pop(0)(*args, **options)

    monkeypatch.setattr(Queue, "discard", once)
    for code, applied in ((ExitCode.OUTCOME_UNKNOWN, "maybe"), (ExitCode.UNAVAILABLE, "no")):
        done = run("--json", "queue", "dead", "half", "--discard")
        assert (done.code, json.loads(done.err)["error"]["applied"]) == (code, applied)
