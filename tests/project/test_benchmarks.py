"""The benchmark's arithmetic, published figures and cleanup. No test measures speed."""

import asyncio
import contextlib
import re
import shutil
import signal
import subprocess
import sys
from unittest.mock import AsyncMock

import psutil
import pytest

from benchmarks.cluster import fleet
from benchmarks.harness import publish, redis_server, report, systems, workloads
from benchmarks.harness.report import Results
from benchmarks.one_host import everyday

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the benchmark needs Linux")


def row(system, workload, repeat=0, **figures):
    return {"system": system, "workload": workload, "repeat": repeat, **figures}


def test_ratio_divides_the_rates_and_its_range_skips_failed_rounds():
    rows = [row("folkmoot", "W1", n, rate=rate) for n, rate in enumerate([999, 100, 200, 900])]
    rows += [row("etcd", "W1", 0, error="timeout")]
    rows += [row("etcd", "W1", n, rate=rate) for n, rate in enumerate([50, 400, 300], 1)]
    ours, theirs = report.workload_lines(Results({}, rows), "W1")
    assert "| 550 |" in ours
    assert "| 250 | **2.20** (0.50 to 3.00)" in theirs


@pytest.mark.slow
@pytest.mark.rotating
def test_fleet_counts_the_sessions_that_are_lost(tmp_path, monkeypatch):
    system = systems.Folkmoot(tmp_path)
    kill = system.processes.kill
    monkeypatch.setattr(
        system.processes, "kill", lambda _: [kill(one) for one in list(system.processes.children)]
    )
    monkeypatch.chdir(publish.ROOT)
    assert fleet.measure(system, workers=20, timeout_s=3, observe_s=4)["lost"] == 20


def test_docs_show_the_published_run():
    runs = map(Results.load, (publish.PUBLISHED, publish.PUBLISHED_EVERYDAY))
    for path, text in publish.render(*runs):
        assert path.read_text() == text, "run `python -m benchmarks.harness.publish`"


def published_ratios(text):
    """Yield Folkmoot's rate, a peer's rate and their ratio, from each table that has all three."""
    for line in text.replace(",", "").splitlines():
        if not line.startswith("|"):
            ours = None
        elif first := re.match(r"\| [^|]+ \|(?: Folkmoot \|)? ([\d.]+) \|", line):
            ours = float(first[1])
        if ours:
            for theirs, ratio in re.findall(r"\| ([\d.]+) (?:\| \*\*|\()([\d.]+)[*)]", line):
                yield ours, float(theirs), ratio


@pytest.mark.parametrize(
    ("page", "count"),
    [
        ("README.md", 14),
        ("docs/comparison.md", 52),
        ("docs/web-backends.md", 10),
        ("docs/capacity.md", 2),
    ],
)
def test_each_published_ratio_is_the_quotient_of_its_rates(page, count):
    found = list(published_ratios((publish.ROOT / page).read_text()))
    assert len(found) == count
    for ours, theirs, ratio in found:
        assert ratio == f"{ours / theirs:.2f}"


def test_both_ratios_of_a_faster_peer_are_below_one():
    rows = [row("folkmoot", "web-lock", rate=100, p99_ms=20)]
    rows += [row("redis", "web-lock", rate=200, p99_ms=5)]
    table = report.latency_lines(Results({}, rows), "web-lock")
    assert table.endswith("| Redis | 200 | **0.50** (0.50 to 0.50) | 5 | 0.25 |")


def test_all_peers_of_a_workload_share_its_rounds():
    results = Results({"seconds": 1, "repeats": 2}, [])
    names = ["folkmoot", redis_server.UNSYNCED, "filelock"]
    everyday.alternate(results, "mutex", dict.fromkeys(names, float))
    assert [one["system"] for one in results.rows] == names + names[::-1]


def test_rows_that_were_not_measured_again_keep_their_version():
    def run(version, *names):
        return Results({"versions": {"folkmoot": version}}, [row("folkmoot", n) for n in names])

    merged = publish.merge(run("1", *publish.ROWS), run("2", *publish.ROWS[2:]))
    merged = publish.merge(merged, run("2", publish.ROWS[1]))
    assert merged.settings == {"versions": {"folkmoot": "2"}, "earlier": {publish.ROWS[0]: "1"}}
    assert len(merged.rows) == len(publish.ROWS)


def test_incomplete_run_is_not_published():
    results = Results.load(publish.PUBLISHED)
    results.rows = [one for one in results.rows if one["workload"] != "L1"]
    results.rows.append(row("etcd", "memory", error="timeout"))
    with pytest.raises(SystemExit, match="--only L1 memory`"):
        publish.write(results)


def test_missing_programs_have_install_hints(monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))
    assert "apt install etcd-server" in systems.Etcd.missing()
    assert "apt install zookeeper" in systems.ZooKeeper.missing()
    assert "go.dev" in systems.missing_go()


def test_stalled_preload_fails(monkeypatch):
    monkeypatch.setattr(workloads, "STALL_S", 0.01)
    adapter = AsyncMock(create=lambda keys, value: asyncio.Event().wait())
    with pytest.raises(TimeoutError):
        asyncio.run(workloads.preload(AsyncMock(return_value=adapter)))
    adapter.close.assert_awaited_once()


def is_running(process):
    with contextlib.suppress(psutil.NoSuchProcess):
        return process.status() != psutil.STATUS_ZOMBIE
    return False


@pytest.mark.slow
@pytest.mark.parametrize("name", ["SIGTERM", "SIGINT", "SIGKILL"])
@pytest.mark.rotating
def test_no_process_outlives_the_benchmark(name, tmp_path):
    options = ["--systems", "folkmoot", "--only", "C64w", "--seconds", "60", "--data", tmp_path]
    command = [sys.executable, "-m", "benchmarks", *options]
    children = []
    with psutil.Popen(command, cwd=publish.ROOT, stdout=subprocess.DEVNULL) as run:
        try:
            systems.wait_for(lambda: len(run.children()) == 4 or None, "three servers and a client")
            children = run.children()
            run.send_signal(signal.Signals[name])
            status = run.wait(20)
            systems.wait_for(lambda: not any(map(is_running, children)) or None, "their exit", 10)
        finally:
            for process in filter(is_running, [run, *children]):
                process.kill()
    if name != "SIGKILL":
        assert status == 130
        assert not list(tmp_path.iterdir())


@pytest.mark.rotating
@pytest.mark.slow
@pytest.mark.parametrize("peer", everyday.PEERS)
def test_everyday_measures_each_row_of_a_peer(peer):
    if reason := everyday.missing(peer):
        pytest.skip(reason)
    program = (
        "from benchmarks.harness import report; report.keep = id; "
        "from benchmarks.one_host import everyday, used_store; "
        "used_store.USED_LOCKS = 10; everyday.main()"
    )
    command = [sys.executable, "-c", program, f"--peers={peer}", "--seconds=0.05", "--repeats=1"]
    table = subprocess.check_output(command, cwd=publish.ROOT, text=True)
    titles = [line.split(" | ")[0][2:] for line in table.splitlines() if "**" in line]
    expected = [
        "" if position else title
        for title, peers in report.EVERYDAY.values()
        for position in range(sum(one.startswith(peer) for one in peers))
    ]
    assert titles == expected


@pytest.mark.rotating
@pytest.mark.slow
@pytest.mark.parametrize(
    ("module", "rows"), [("web_requests", list(report.WEB_REQUESTS)), ("events", ["watchers-1"])]
)
def test_latency_benchmarks_measure_each_row(module, rows):
    if module == "web_requests" and (everyday.missing("redis") or not shutil.which("ab")):
        pytest.skip("needs Redis and ApacheBench")
    program = (
        "from benchmarks.harness import report; report.keep = id; "
        f"from benchmarks.one_host import web_requests, {module}; "
        f"web_requests.REQUESTS_MIN = 8; {module}.main()"
    )
    command = [sys.executable, "-c", program, "--seconds=0.01", "--repeats=1", "--only", *rows]
    table = subprocess.check_output(command, cwd=publish.ROOT, text=True)
    titles = re.findall(r"\| (.+) \| Folkmoot \| \d.*\n.*(?:\*\*|views \| \d)", table)
    assert titles == [report.ONE_HOST[name][0] for name in rows]
