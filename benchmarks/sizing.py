"""Calculate what many workers need from measured costs. docs/capacity.md explains the model."""

from __future__ import annotations

import decimal
import math

import folkmoot
from benchmarks.report import Results, figure, line
from benchmarks.sessions import KEEP_ALIVES_PER_TIMEOUT

CASES = [(10_000, 5), (10_000, 60), (100_000, 5), (100_000, 60)]
CORE_BUDGET = 0.5
LOCK_INTERVAL_S = 60
ELECTION_S = 1.0
UNRESERVED_SESSIONS = 75_000


def _round_down(maximum: float) -> float:
    """Keep two significant digits, without overstating a maximum."""
    return float(decimal.Context(2, decimal.ROUND_DOWN).create_decimal(f"{maximum:.12g}"))


def requirements(results: Results, workers: int, timeout_s: float) -> dict[str, float]:
    def cost(workload: str, key: str) -> float:
        return results.median("folkmoot", workload, key)

    keep_alives = workers * KEEP_ALIVES_PER_TIMEOUT / timeout_s
    idle_cores = keep_alives * cost("sessions", "keep_alive_us") / 1e6
    lock_cores = workers / LOCK_INTERVAL_S * cost("C64l", "leader_us") / 1e6
    reconnect_s = workers * cost("sessions", "reconnect_us") / 1e6 / (1 - CORE_BUDGET)
    remaining = 1 - folkmoot.ClientConfig().drift_margin - 1 / KEEP_ALIVES_PER_TIMEOUT
    available_s = timeout_s * remaining - ELECTION_S
    clusters = max(
        (idle_cores + lock_cores) / CORE_BUDGET,
        reconnect_s / available_s,
        workers / UNRESERVED_SESSIONS,
    )
    return {
        "Connections": workers,
        "Session memory, MiB": workers * cost("sessions", "session_bytes") / 2**20,
        "Keep-alives per second": keep_alives,
        "Leader cores for keep-alives": idle_cores,
        "Leader cores for locks": lock_cores,
        "Failover: time to reconnect on half a core, s": reconnect_s,
        "Failover: time available, s": _round_down(available_s),
        "Maximum workers per cluster": _round_down(workers / clusters),
        "Clusters needed": math.ceil(clusters),
    }


def table(results: Results) -> str:
    columns = [requirements(results, *case) for case in CASES]
    titles = [f"{workers:,} workers, {timeout_s} s timeout" for workers, timeout_s in CASES]
    rows = [line(name, *(figure(one[name], 2) for one in columns)) for name in columns[0]]
    return "\n".join([line("Calculated", *titles), "|---|" + "--:|" * len(CASES), *rows])


def rates(results: Results) -> str:
    writes, reads, locks = (
        figure(_round_down(CORE_BUDGET * 1e6 / results.median("folkmoot", name, "leader_us")))
        for name in ("C64w", "C64r", "C64l")
    )
    return (
        f"By calculation, half a core serves {writes} writes, {reads} reads or {locks} "
        "lock and release pairs\nper second from many connections."
    )
