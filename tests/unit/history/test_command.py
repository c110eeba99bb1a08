"""`folkmoot check FILE`."""

from __future__ import annotations

import json
from collections.abc import Callable
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.support.cli.runner import cli
from tests.support.history.stories import told

GOOD = told("map: good\na: set('<k>', 'x') -> 5\nb: read get('<k>') -> 'x'")
BAD = GOOD.replace('"output": "x"', '"output": null')
ROLLED_BACK = BAD.replace('"get", "<k>"', '"get", "other"').replace('"index": 1002', '"index": 0')
Run = Callable[..., tuple[int, str]]


@pytest.fixture
def run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Run:
    def run(history: str, *args: str) -> tuple[int, str]:
        Path("h").write_text(history)
        done = cli(["check", "h", *args], code=None)
        return done.code, done.out

    # The CPU clock may not tick during so short a check.
    clock = SimpleNamespace(process_time=count(step=1e-6).__next__)
    monkeypatch.setattr("folkmoot.history.checking.time", clock)
    monkeypatch.chdir(tmp_path)
    return run


@pytest.mark.parametrize(
    ("history", "args", "code", "said"),
    [
        (GOOD, [], 0, "LINEARIZABLE: 2 of 2 calls"),
        (GOOD + '{"kind": "ca', [], 0, "h:7 is cut off"),
        (BAD, [], 2, "This cannot follow: get('<k>') -> None by b (h:6, log index 1002)"),
        (BAD.replace('"linearizable"', '"sequential"'), [], 0, "1 sequential reads"),
        (GOOD.replace('"index": 1002', '"index": 0'), [], 2, "earlier in the log"),
        (GOOD.replace('"index": 1002', '"index": 0'), ["--black-box"], 0, "LINEARIZABLE"),
        (GOOD.replace('"clock": "c"', '"clock": "d"', 1), [], 3, "--skew"),
        (BAD, ["--skew", "1", "--black-box"], 0, "LINEARIZABLE"),
        (GOOD, ["--seconds", "1e-9"], 3, "UNDECIDED"),
        (ROLLED_BACK, [], 2, "VIOLATION in the log of cluster"),
        (BAD.replace('"cluster": "c"', '"cluster": "d"', 1), [], 0, "2 different clusters"),
        ("", [], 3, "UNDECIDED: 0 of 0"),
        (GOOD.replace('"map"', '"mine"'), [], 3, "not checked"),
        (GOOD + "[]\n", [], 3, "h:7 is no line of a history"),
        (GOOD.replace('"get"', '"page"'), [], 3, "wrong shape"),
        (GOOD.replace('"format": 1', '"format": 2'), [], 3, "has format 2"),
        (GOOD, ["h"], 3, "give each file once"),
        (GOOD, ["missing"], 3, "missing: No such file"),
        (GOOD, ["--html", "h"], 3, "must end in .html"),
    ],
    ids=lambda value: "" if "{" in str(value) else None,
)
def test_exit_code_and_words(run: Run, history: str, args: list[str], code: int, said: str) -> None:
    found, text = run(history, *args)
    assert said in text
    assert found == code


def test_json_and_the_picture(run: Run) -> None:
    _, text = run(BAD, "--json", "--html", "p.html")
    assert json.loads(text)["findings"][0]["where"] == "map 'r', key '<k>'"
    page = Path("p.html").read_text()
    assert "&lt;k&gt;" in page
    assert "<k>" not in page
    assert page.index('<tr class="fits"') < page.index('<tr class="stuck"')
    assert Path("p.html").stat().st_mode & 0o077 == 0, "it shows recorded values"


def test_the_report_says_when_some_results_were_not_checked(run: Run) -> None:
    partly = told("map: good\na: set('k', 'x') -> 5\nb: read size() -> 1")
    assert "some results were not checked" in run(partly)[1]
    assert "some results were not checked" not in run(GOOD)[1]


def test_an_endless_line_is_refused(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("folkmoot.history.reading.LINE_BYTES_MAX", 1 << 20)
    assert run(GOOD + "x" * (1 << 20))[0] == 0
    code, text = run(GOOD + "x" * (2 << 20))
    assert code == 3
    assert "h:7 is longer than the limit of 1 MiB" in text
