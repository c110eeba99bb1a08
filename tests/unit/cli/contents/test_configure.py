"""`folkmoot configure`, on an embedded cluster that restarts for each command."""

import json

import pytest

import folkmoot.sync
from folkmoot.cli.app import run
from folkmoot.cli.common import connect
from folkmoot.cli.common.exits import ExitCode


@pytest.fixture
def configure(tmp_path, monkeypatch, capfd):
    monkeypatch.setattr(connect, "connected", lambda _: folkmoot.open(tmp_path))
    return lambda line: (run(["configure", *line.split()]), *capfd.readouterr())


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("given", "printed"),
    [
        ("counter bounds=5,none", "bounds=5,none"),
        ("lock lock-delay=1500ms", "lock_delay=1.5"),
        ("queue attempts=3", "size=100000 attempts=3"),
        ("rate_limiter rate=5 per=1m", "rate=5 per=60 burst=5"),
        ("semaphore permits=2", "permits=2"),
        ("topic bytes=1KiB", "count=1000 bytes=1024 age=none"),
    ],
)
def test_printed_settings_are_valid_input(configure, given, printed):
    for line in (f"r --type {given}", f"r {printed}"):
        code, output, _ = configure(line)
        assert (code, output.replace("\t", "=").split()) == (0, printed.split())


@pytest.mark.slow
def test_bad_input_changes_nothing(configure, tmp_path):
    with folkmoot.sync.open(tmp_path) as cluster:
        cluster.queue("q").configure(size=7)
        cluster.value("m").set(1)
    for line, advice in {
        "q size=1 rate=2": "a queue has size, attempts",
        "q size": "expected SETTING=VALUE",
        "q size=many": "whole number",
        "q size=0": "size of a queue",
        "q size=1 size=2": "twice",
        "q --type lock": "has type queue",
        "m size=1": "configurable types",
        "new --type rate_limiter per=1": "pass rate=",
    }.items():
        code, _, error = configure(line)
        assert (code, advice in error) == (ExitCode.USAGE, True), error
    assert configure("new size=1")[0] == 1
    assert json.loads(configure("q --json")[1]) == {"size": 7, "attempts": 10}


def test_a_paused_semaphore_can_be_configured(configure, tmp_path):
    with folkmoot.sync.open(tmp_path) as cluster:
        cluster.semaphore("s").configure(permits=2)
        cluster.semaphore("s").resize(0)
    assert configure("s")[:2] == (0, "permits\t0\n")
    assert configure("s permits=3")[:2] == (0, "permits\t3\n")
    assert run(["inspect", "s"]) == 0


def test_reset_returns_to_the_arguments(configure, tmp_path):
    with folkmoot.sync.open(tmp_path) as cluster:
        cluster.counter("r", bounds=(0, 5)).add()
    assert configure("r bounds=0,9")[1].split() == ["bounds", "0,9"]
    assert configure("r --reset bounds=0,9")[0] == ExitCode.USAGE
    assert configure("r --reset")[1].split() == ["bounds", "0,5"]
