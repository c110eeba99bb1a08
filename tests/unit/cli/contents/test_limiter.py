"""`folkmoot limiter`, on an embedded cluster that restarts for each command."""

import pytest

import folkmoot
from folkmoot.cli.app import run
from folkmoot.cli.common import connect
from folkmoot.cli.common.exits import ExitCode

MONTH, RATE = "month rate=10 window=month timezone=Asia/Tokyo", "rate rate=100 per=100d"


@pytest.fixture
def limiter(tmp_path, monkeypatch, capfd):
    monkeypatch.setattr(connect, "connected", lambda _: folkmoot.open(tmp_path))
    return lambda line: (run(["limiter", *line.split()]), *capfd.readouterr())


def columns(output):
    return [line.split("\t") for line in output.splitlines()]


@pytest.mark.heavy
def test_take_all_or_none_and_refund(limiter):
    code, output, _ = limiter(f"take {RATE} {MONTH} count=8")
    assert code == ExitCode.OK
    assert [row[:3] for row in columns(output)] == [["rate", "100", "99"], ["month", "10", "2"]]
    code, _, error = limiter(f"take {RATE} {MONTH} count=3")
    assert (code, "'month'" in error) == (ExitCode.NOT_GRANTED, True)
    assert limiter(f"refund {MONTH} count=5 receipt={columns(output)[1][4]}")[0] == ExitCode.OK
    assert [row[2] for row in columns(limiter(f"get {RATE} {MONTH}")[1])] == ["99", "7"]


@pytest.mark.heavy
def test_take_can_wait(limiter):
    assert [limiter("take r rate=1 per=0.3 --wait 30")[0] for _ in range(2)] == [0, 0]


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("take r", "lacks rate="),
        ("take r rate=1 other", "'other' lacks rate="),
        ("take r rate=1 window=fortnight", "window=fortnight"),
        ("take r rate=1 window=day per=1", "no per or burst"),
        ("get r rate=1 count=1", "expected SETTING=VALUE"),
        ("refund r rate=1", "lacks count= and receipt="),
    ],
)
def test_bad_arguments(limiter, line, text):
    code, _, error = limiter(line)
    assert code == ExitCode.USAGE
    assert text in error


@pytest.mark.slow
def test_take_creates_a_shared_directory(tmp_path):
    words = ["limiter", "take", "traffic", "rate=5000000000", "window=day", "count=2000000000"]
    assert run(["--url", f"shared://{tmp_path}/new", *words]) == ExitCode.OK
