"""The results of a benchmark run, and their tables."""

from __future__ import annotations

import json
import time
from dataclasses import asdict, dataclass
from pathlib import Path
from statistics import median
from typing import Any

RESULTS = Path(__file__).parents[1] / "results"
WORKLOADS = {
    "C64w": "64 connections: write",
    "C64r": "64 connections: read",
    "C64l": "64 connections: lock and release",
    "C500w": "500 connections: write",
    "W1": "Sequential write",
    "R1": "Sequential read",
    "L1": "Sequential lock and release",
    "E1a": "Write to watcher",
    "W2": "64 tasks, one client: write",
    "R2": "64 tasks, one client: read",
    "W3": "256 tasks, two clients: write",
    "R1l": "Sequential lease read",
    "R2l": "64 tasks, one client: lease read",
    "L2": "32 tasks, one lock: hand-off",
    "E1b": "Events to 100 watchers",
    "E2": "Burst of events to one watcher",
    "E3": "Write to the last of 1,000 watchers",
}
EVERYDAY = {
    "example": ("Lock, write and release", "redis"),
    "lock": ("Lock and release, with a new name", "redis"),
    "mutex-redis": ("Acquire and release a mutex", "redis"),
    "get": ("`cluster.map(name).get(key)`", "redis"),
    "set": ("`cluster.map(name).set(key, value)`", "redis"),
    "set_many": ("`set_many()` of 1,000 keys", "redis"),
    "script": ("A script that takes a lock", "redis"),
    "script-closed": ("The same, starting and stopping the server", "redis"),
    "workers-write": ("Eight workers: write", "redis"),
    "workers-read": ("Eight workers: read", "redis"),
    "workers-lock": ("Eight workers: lock and release", "redis"),
    "example-default": ("Lock, write and release", "redis-default"),
    "lock-default": ("Lock and release, with a new name", "redis-default"),
    "mutex-redis-default": ("Acquire and release a mutex", "redis-default"),
    "mutex": ("Acquire and release a mutex", "filelock"),
    "mutex-postgresql": ("Acquire and release a mutex", "postgresql"),
    "example-tls": ("Lock, write and release, over TLS on three servers", "etcd"),
}
"""The title and the peer of each row of `benchmarks.one_host.everyday`."""
TRIALS = {
    "memory": "Server memory and idle CPU",
    "failover": "Startup and failover",
}
FACTS = {
    "first_write_s": "Start to first write, s",
    "failover_s": "Leader killed to next write, s",
    "idle_percent": "Idle CPU per server, % of a core",
    "rss_idle_mib": "Largest server when idle, MiB",
    "rss_100k_keys_mib": "Largest server with 100,000 keys, MiB",
}
NAMES = {
    "folkmoot": "Folkmoot",
    "folkmoot-single": "Embedded",
    "etcd": "etcd",
    "zookeeper": "ZooKeeper",
    "redis": "Redis",
    "redis-default": "Redis, default persistence",
    "filelock": "filelock",
    "postgresql": "PostgreSQL",
}
EVERYDAY_HEADER = (
    "| Workload | Peer | Folkmoot, ops/s | Peer, ops/s | Folkmoot ÷ peer (range) |\n"
    "|---|---|--:|--:|--:|"
)
HEADER = (
    "| Workload | System | Ops/s | Folkmoot ÷ peer (range) | p50, ms | p99, ms "
    "| CPU µs/op: leader / follower / client |\n|---|---|--:|--:|--:|--:|--:|"
)


@dataclass
class Results:
    """One row for each system, workload and round. A failed round has an `error` and no figures."""

    settings: dict[str, Any]
    rows: list[dict[str, Any]]

    def systems(self, workload: str) -> list[str]:
        measured = {row["system"] for row in self.rows if row["workload"] == workload}
        return [name for name in NAMES if name in measured]

    def rounds(self, system: str, workload: str, key: str) -> dict[int, Any]:
        return {
            row["repeat"]: row[key]
            for row in self.rows
            if (row["system"], row["workload"]) == (system, workload) and key in row
        }

    def median(self, system: str, workload: str, key: str) -> float:
        return float(median(self.rounds(system, workload, key).values()))

    def ratios(self, peer: str, workload: str) -> list[float]:
        """Folkmoot's rate divided by the peer's, in each round that both completed."""
        ours, theirs = (self.rounds(name, workload, "rate") for name in ("folkmoot", peer))
        return [rate / theirs[repeat] for repeat, rate in ours.items() if theirs.get(repeat)]

    def cell(self, system: str, workload: str, key: str) -> str:
        if self.rounds(system, workload, key):
            return figure(self.median(system, workload, key))
        return "failed" if self.rounds(system, workload, "error") else "-"

    def save(self, path: Path) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(json.dumps(asdict(self), indent=1) + "\n")

    @classmethod
    def load(cls, path: Path) -> Results:
        return cls(**json.loads(path.read_text()))


def figure(value: float, digits: int = 3) -> str:
    """Round to significant digits, without an exponent."""
    return f"{float(f'{value:.{digits}g}'):,.12g}"


def print_counts(title: str, counts: dict[str, int]) -> None:
    """Print what a long check covered, as a table that `tools.evidence` can read."""
    rows = (line(name, f"{count:,}") for name, count in counts.items())
    print(line(title, "count"), "|---|--:|", *rows, "", sep="\n", flush=True)


def line(*cells: str) -> str:
    return "| " + " | ".join(cells) + " |"


def conditions(results: Results) -> str:
    settings = results.settings
    versions = ", ".join(f"{NAMES[name]} {number}" for name, number in settings["versions"].items())
    delay = settings.get("sync_delay_ms")
    emulation = f"\nEmulated disk: each system's syncs are delayed by {delay} ms." if delay else ""
    return (
        f"Measured on {settings['date']}: {versions}, Python {settings['python']} "
        f"{'with' if settings['uvloop'] else 'without'} uvloop.\n"
        f"Host: {settings['cores']} cores ({settings['processor']}), "
        f"{settings['busy_percent']}% busy before the run. "
        f"Rounds: {settings['repeats']} of {settings['seconds']:g} s.{emulation}"
    )


def workload_lines(results: Results, workload: str) -> list[str]:
    lines: list[str] = []
    for system in results.systems(workload):
        keys = ("rate", "p50_ms", "p99_ms", "leader_us", "follower_us", "client_us")
        rate, p50, p99, *cpu = (results.cell(system, workload, key) for key in keys)
        ratio = ""
        if not system.startswith("folkmoot") and (ratios := results.ratios(system, workload)):
            ratio = spread(ratios)
        title = "" if lines else f"{WORKLOADS[workload]} (`{workload}`)"
        lines.append(line(title, NAMES[system], rate, ratio, p50, p99, " / ".join(cpu)))
    return lines


def everyday_line(results: Results, workload: str) -> str:
    title, peer = EVERYDAY[workload]
    rates = (results.cell(system, workload, "rate") for system in ("folkmoot", peer))
    return line(title, NAMES[peer], *rates, spread(results.ratios(peer, workload)))


def spread(ratios: list[float]) -> str:
    return f"**{median(ratios):.2f}** ({min(ratios):.2f} to {max(ratios):.2f})"


def trial_table(results: Results, trial: str) -> str:
    systems = results.systems(trial)
    lines = [line(TRIALS[trial], *(NAMES[one] for one in systems)), "|---|" + "--:|" * len(systems)]
    for key, title in FACTS.items():
        if any(results.rounds(one, trial, key) for one in systems):
            lines.append(line(title, *(results.cell(one, trial, key) for one in systems)))
    return "\n".join(lines)


def keep(results: Results) -> None:
    """Save a run, even an interrupted one, unless it measured nothing."""
    if any(row["workload"] != "preload" for row in results.rows):
        path = RESULTS / f"run-{time.strftime('%Y-%m-%d-%H%M%S', time.gmtime())}.json"
        results.save(path)
        print(f"\nsaved benchmarks/results/{path.name}")
