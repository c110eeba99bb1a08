"""The benchmark's arithmetic, published figures and cleanup. No test measures speed."""

import asyncio
import contextlib
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from unittest.mock import AsyncMock

import psutil
import pytest

from benchmarks.cluster import fleet
from benchmarks.harness import baseline, publish, redis_server, report, systems, workloads
from benchmarks.harness.processes import cpu_s
from benchmarks.harness.report import Results
from benchmarks.one_host import everyday, rounds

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
    for path, text in publish.render(publish.Published()):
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
    "page", ["README.md", "docs/comparison.md", "docs/capacity.md", "benchmarks/results/README.md"]
)
def test_each_published_ratio_is_the_quotient_of_its_rates(page):
    text = (publish.ROOT / page).read_text()
    found = list(published_ratios(text))
    assert 0 < len(found) == len(re.findall(r"\*\*[\d.]+\*\*|\([\d.]+\) \|", text))
    for ours, theirs, ratio in found:
        assert ratio == f"{ours / theirs:.2f}"


def test_both_ratios_of_a_faster_peer_are_below_one():
    rows = [row("folkmoot", "web-lock", rate=100, p99_ms=20, cpu_us=40)]
    rows += [row("redis", "web-lock", rate=200, p99_ms=5, cpu_us=10)]
    _, theirs = report.one_host_lines(Results({}, rows), "web-lock")
    assert theirs == "|  | Redis | 200 | **0.50** (0.50 to 0.50) | 5 | - / - | 0.25 |"


def test_all_peers_of_a_workload_share_its_rounds():
    results = Results({"seconds": 1, "repeats": 2}, [])
    names = ["folkmoot", redis_server.UNSYNCED, "filelock"]
    rounds.alternate(results, "mutex", dict.fromkeys(names, lambda seconds: {"rate": 1}))
    assert [one["system"] for one in results.rows] == names + names[::-1]


def test_cpu_time_is_that_of_the_given_process():
    assert time.process_time() <= cpu_s(os.getpid()) <= time.process_time()


def test_cpu_time_of_an_operation_adds_clients_and_servers(monkeypatch):
    used_s = {1: 5.0, 2: 6.0, 3: 7.0, 4: 8.0}
    monkeypatch.setattr(rounds, "cpu_s", used_s.get)

    def turn(seconds):
        used_s.update({pid: before + pid for pid, before in used_s.items()})
        return {"count": 1000}

    figures = rounds.with_cpu(turn, [1, 2], [4])(1)
    assert figures == {"count": 1000, "client_us": 3000, "server_us": 4000, "cpu_us": 7000}


def test_baseline_runs_these_benchmarks_with_its_own_package(tmp_path, monkeypatch):
    for package in "folkmoot", "benchmarks":
        (tmp_path / package).mkdir()
        (tmp_path / package / "__init__.py").write_text("__version__ = 'other'")
    monkeypatch.chdir(publish.ROOT)
    program = "import benchmarks.harness.workloads, folkmoot; print(folkmoot.__version__)"
    with baseline.using(tmp_path) as versions:
        shown = subprocess.check_output([*baseline.python(baseline.NAME), "-c", program], text=True)
        assert rounds.systems_of("set", []) == ["folkmoot", baseline.NAME]
    assert (versions, shown) == ({baseline.NAME: "other"}, "other\n")
    assert rounds.systems_of("set", []) == ["folkmoot"]


def new_run(*rows, **settings):
    old, _ = publish.Published().find(["C64w+tls"])["C64w+tls"]
    new = {"versions": {"folkmoot": "99", "etcd": "3.5"}, "build": "new build", "repeats": 1}
    return Results(old.settings | new | settings, list(rows))


def test_rows_that_were_not_measured_again_keep_their_version_and_build():
    published = publish.Published()
    old, _ = published.find(["C64l+tls"])["C64l+tls"]
    rows = [row(one, "C64w", rate=7, p99_ms=1, leader_us=1) for one in ("folkmoot", "etcd")]
    assert published.add("new.json", new_run(*rows)) == []
    assert sum("C64w+tls" in publish.rows_of(run) for run in published.runs.values()) == 1
    readme = dict(publish.render(published))[publish.ROOT / "README.md"]
    mark = re.search(r"64 connections: write(.) \| 7 \|", readme)[1]
    assert re.search(rf"\n{mark} Measured with Folkmoot 99 on CPython \S+ \(new build\)", readme)
    version = old.settings["versions"]["folkmoot"]
    assert f"Folkmoot {version} on {report.interpreter(old.settings)}" in readme


def test_run_without_tls_replaces_no_row_with_tls():
    published = publish.Published()
    run = new_run(row("folkmoot", "C64w", rate=7), row("etcd", "C64w", rate=7), tls=False)
    published.add("new.json", run)
    found = published.find(["C64w", "C64w+tls"])
    assert [one.settings["tls"] for one, _ in found.values()] == [False, True]


def test_incomplete_rows_are_not_published():
    published = publish.Published()
    rows = [row("folkmoot", "L1", rate=1), row("folkmoot", "memory")]
    rows.append(row("etcd", "memory", error="timeout"))
    assert published.add("new.json", new_run(*rows)) == [
        f"{name}+tls is not published: etcd did not complete every round"
        for name in ("L1", "memory")
    ]
    assert published.runs == publish.Published().runs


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
    if reason := rounds.missing(peer):
        pytest.skip(reason)
    program = (
        "from benchmarks.harness import report; report.keep = id; "
        "from benchmarks.one_host import everyday, used_store; "
        "used_store.USED_LOCKS = 10; everyday.main()"
    )
    command = [sys.executable, "-c", program, f"--peers={peer}", "--seconds=0.05", "--repeats=1"]
    table = subprocess.check_output(command, cwd=publish.ROOT, text=True)
    found = re.findall(r"(?m)^\| (.*?) \| (.+?) \| \d", table)
    expected, names = [], list(report.NAMES.values())
    for title, peers in report.EVERYDAY.values():
        if its_own := [("", report.NAMES[one]) for one in peers if one.startswith(peer)]:
            expected += [(title, "Folkmoot"), *sorted(its_own, key=lambda one: names.index(one[1]))]
    assert found == expected


@pytest.mark.rotating
@pytest.mark.slow
@pytest.mark.parametrize(
    ("module", "rows"), [("web_requests", list(report.WEB_REQUESTS)), ("events", ["watchers-1"])]
)
def test_latency_benchmarks_measure_each_row(module, rows):
    if module == "web_requests" and (rounds.missing("redis") or not shutil.which("ab")):
        pytest.skip("needs Redis and ApacheBench")
    program = (
        "from benchmarks.harness import report; report.keep = id; "
        f"from benchmarks.one_host import web_requests, {module}; "
        f"web_requests.REQUESTS_MIN = 8; {module}.main()"
    )
    options = ["--seconds=0.01", "--repeats=1", "--baseline=.", "--only", *rows]
    command = [sys.executable, "-c", program, *options]
    table = subprocess.check_output(command, cwd=publish.ROOT, text=True)
    titles = re.findall(r"\| (.+) \| Folkmoot \| \d.*\n.*Baseline.*\*\*.*\| [\d.]+ \|\n", table)
    assert titles == [report.ONE_HOST[name][0] for name in rows]
