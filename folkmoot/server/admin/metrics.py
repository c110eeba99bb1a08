"""A server's metrics in the Prometheus format. Metric names are public: never change one.

Metrics are computed at each scrape, from counters that the server keeps anyway. No label contains a
resource or client name, except for the queues in `admin.metrics_queues`, so the number of series
does not grow with use.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from functools import reduce
from itertools import accumulate
from operator import getitem
from typing import Any, NamedTuple

from prometheus_client import PROCESS_COLLECTOR, Metric, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily
from prometheus_client.registry import Collector

from folkmoot.core.diagnostics.limits import LIMITS
from folkmoot.core.diagnostics.status import LimitReading
from folkmoot.core.replica.routing import TURN_BOUNDS_MS
from folkmoot.core.replica.timings import BOUNDS_S
from folkmoot.core.state.resources.queue_census import COUNTS

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"
_BOUNDS_STEP = 3
"""Every third bucket bound of the server's histograms is exported. Each exported bound is then
about twice the previous one.
"""


class Plain(NamedTuple):
    """A metric without labels. It is a counter if its name ends in _total, and else a gauge."""

    name: str
    source: str
    """The value's dotted path in the server's report. Keys ending in _ms are converted to
    seconds.
    """
    meaning: str


PLAIN = (
    Plain("has_leader", "has_leader", "1 while this server knows a leader."),
    Plain("is_leader", "is_leader", "1 on the leader."),
    Plain("is_drained", "drained", "1 while an operator has drained this server."),
    Plain("term", "term", "Raft's term. It rises with each election."),
    Plain("commit_index", "commit_index", "The last entry that this server knows to be committed."),
    Plain("applied_index", "applied_index", "The last entry that this server has applied."),
    Plain(
        "entries_applied_total",
        "loop.entries_applied",
        "Log entries applied, including those replayed at startup.",
    ),
    Plain("sessions", "sessions", "Open sessions in the cluster."),
    Plain("sessions_lost_total", "sessions_lost", "Sessions that expired while this server led."),
    Plain("leases", "leases", "Live leases in the cluster."),
    Plain("leases_expired_total", "leases_expired", "Leases that expired while this server led."),
    Plain(
        "resyncs_total",
        "resyncs",
        "Watchers that fell behind and missed events, while this server led.",
    ),
    Plain(
        "dead_letters_dropped_total",
        "dead_letters_dropped",
        "Dead letters deleted at a queue's limit, while this server led.",
    ),
    Plain(
        "jobs_expired_total",
        "jobs_expired",
        "Jobs that expired before they started, while this server led.",
    ),
    Plain("resources", "resources", "Resources in the cluster."),
    Plain("resources_broken", "broken", "Resources whose state machine has failed."),
    Plain("resources_differing", "differing", "Resources that differ between members."),
    Plain(
        "connections", "connections", "Client connections to this server, including this request."
    ),
    Plain("connections_limit", "connections_max", "Maximum number of client connections."),
    Plain(
        "access_denied_total",
        "access_denied",
        "Connections and operations that this server denied on arrival, by a rule or a token.",
    ),
    Plain("reads_waiting", "loop.reads_waiting", "Pending reads."),
    Plain("commands_waiting_bytes", "loop.commands_waiting_bytes", "Size of pending commands."),
    Plain("late_turns_total", "late_turns", "Event loop iterations delayed by over 150 ms."),
    Plain(
        "slow_operations_total",
        "slow_operations",
        "Frames of writes or reads that took over slow_operation_s.",
    ),
    Plain("log_bytes", "storage.size_bytes", "The size of the log."),
    Plain("log_written_bytes_total", "storage.counters.bytes_written", "Bytes written to the log."),
    Plain("log_syncs_total", "storage.counters.log_syncs", "Calls of fsync for the log."),
    Plain("log_sync_duration_seconds", "storage.sync_ewma_ms", "Moving average of the fsync time."),
    Plain(
        "disk_stalled_seconds",
        "storage.stalled_s",
        "How long the present write to the data disk has taken, or 0.",
    ),
    Plain("snapshot_bytes", "storage.snapshot_bytes", "The size of the snapshot."),
    Plain("compactions_total", "storage.counters.compactions", "Compactions of the log."),
    Plain("disk_free_bytes", "storage.free_bytes", "Free space on the data disk."),
    Plain("disk_reserve_bytes", "storage.reserve_bytes", "Disk space kept in reserve."),
    Plain("disk_low", "storage.low", "1 while free disk space is below the reserve."),
    Plain("disk_full", "storage.full", "1 while the member has no space to store entries."),
    Plain("data_bytes", "storage.data_bytes", "Live data, with the log not yet compacted."),
    Plain("data_capacity_bytes", "storage.data_capacity_bytes", "The data that the disk can hold."),
    Plain("memory_free_bytes", "storage.memory_free_bytes", "Memory available to the process."),
    Plain("memory_low", "storage.memory_low", "1 while free memory is below the reserve."),
    Plain(
        "certificate_expiry_timestamp_seconds",
        "certificate_ends_at",
        "Earliest expiry of the server's certificate or a CA in ca.crt.",
    ),
    Plain(
        "certificate_reload_failed",
        "certificate_reload_failed",
        "1 while the certificate files are unusable and the previous ones stay in use.",
    ),
    Plain("time_seconds", "unix_s", "The server's wall-clock time."),
)


def families(found: Mapping[str, Any]) -> Iterator[Metric]:
    """Yield all metrics from the server's report. A metric whose value is unknown has no sample."""
    labels = ["version", "cluster_name", "member"]
    info = GaugeMetricFamily(
        "folkmoot_info", "Always 1; labels identify the server.", labels=labels
    )
    info.add_metric([found["version"], found["cluster"], str(found["node_id"])], 1)
    yield info
    for name, source, meaning in PLAIN:
        value: Any = reduce(getitem, source.split("."), found)
        if value is not None and source.endswith("_ms"):
            value /= 1000
        kind = CounterMetricFamily if name.endswith("_total") else GaugeMetricFamily
        yield kind(f"folkmoot_{name}", meaning, value)
    is_damaged = bool(found["storage"]["damage"] or found["storage"]["log_lost"])
    text = "1 while a file in the data directory is known to be damaged or missing."
    yield GaugeMetricFamily("folkmoot_data_damaged", text, is_damaged)
    yield from _of_members(found)
    yield from _of_limits(found["limits"], found["limits_refusing"])
    yield from _of_queues(found.get("queues", {}))
    yield _histogram(
        "folkmoot_turn_duration_seconds",
        "Duration of the server's event loop iterations.",
        [bound_ms / 1000 for bound_ms in TURN_BOUNDS_MS],
        found["loop"]["turns_by_ms"],
        found["loop"]["busy_s"],
    )
    yield _histogram(
        "folkmoot_write_duration_seconds",
        "Time from a write's arrival at this server until it is applied.",
        BOUNDS_S,
        found["writes_by_time"],
        found["writes_s"],
    )


def _of_members(found: Mapping[str, Any]) -> Iterator[Metric]:
    text = "On the leader: time since the last contact with each member."
    silence = GaugeMetricFamily("folkmoot_member_silence_seconds", text, labels=["member"])
    text = "On the leader: entries that each other member has not confirmed."
    lag = GaugeMetricFamily("folkmoot_member_lag_entries", text, labels=["member"])
    text = "On the leader: how long each other member has lacked entries and stored none."
    stall = GaugeMetricFamily("folkmoot_member_stalled_seconds", text, labels=["member"])
    text = "On the leader: the recent round-trip time to each other member."
    trip = GaugeMetricFamily("folkmoot_member_round_trip_seconds", text, labels=["member"])
    text = "How long this server's link to each other member has not worked, or 0."
    link = GaugeMetricFamily("folkmoot_member_link_dead_seconds", text, labels=["member"])
    dead_s = {one["node_id"]: one["dead_s"] for one in found["dead_links"]}
    for member in found["members"]:
        if member["node_id"] != found["node_id"]:
            link.add_metric([str(member["node_id"])], dead_s.get(member["node_id"], 0))
        if member.get("stalled_s") is not None:
            stall.add_metric([str(member["node_id"])], member["stalled_s"])
        if member.get("round_trip_ms") is not None:
            trip.add_metric([str(member["node_id"])], member["round_trip_ms"] / 1000)
        if member["last_contact_s"] is not None:
            silence.add_metric([str(member["node_id"])], member["last_contact_s"])
            lag.add_metric([str(member["node_id"])], found["last_index"] - member["match_index"])
    yield from (silence, lag, stall, trip, link)


def _of_limits(readings: Sequence[LimitReading], refusing: Sequence[str]) -> Iterator[Metric]:
    text = "The used fraction of each limit. For a quota, that of the client closest to it."
    usage = GaugeMetricFamily("folkmoot_limit_usage_ratio", text, labels=["limit"])
    text = "1 for each cluster-wide limit that is refusing work."
    refusal = GaugeMetricFamily("folkmoot_limit_refusing", text, labels=["limit"])
    text = "The earliest expiry of each kind of credential that is in use at this server."
    expiry = GaugeMetricFamily("folkmoot_limit_expiry_timestamp_seconds", text, labels=["limit"])
    for one in readings:
        name = one["limit"]
        if one["expires_at"] is None:
            usage.add_metric([name], one["used"] / one["max"])
        else:
            expiry.add_metric([name], one["expires_at"])
        if LIMITS[name].refused:
            refusal.add_metric([name], name in refusing)
    yield from (usage, refusal, expiry)


def _of_queues(summary: Mapping[str, Any]) -> Iterator[Metric]:
    text = "Jobs in all queues, by state: ready, running, delayed or dead."
    total = GaugeMetricFamily("folkmoot_jobs", text, labels=["state"])
    text = "The most jobs that any one queue has, by state."
    most = GaugeMetricFamily("folkmoot_jobs_per_queue_max", text, labels=["state"])
    text = "The longest time that any job has been ready, or running; 0 without such a job."
    oldest = GaugeMetricFamily("folkmoot_oldest_job_age_seconds", text, labels=["state"])
    labels = ["queue", "state"]
    text = "Jobs in each queue of admin.metrics_queues, by state."
    jobs = GaugeMetricFamily("folkmoot_queue_jobs", text, labels=labels)
    text = "The longest time that a job has been ready, or running, in each of those queues."
    age = GaugeMetricFamily("folkmoot_queue_oldest_job_age_seconds", text, labels=labels)
    if summary:
        for state in COUNTS:
            total.add_metric([state], summary["totals"][state])
        _add_figures(most, oldest, [], summary["maxima"])
        for name, figures in summary["labelled"].items():
            _add_figures(jobs, age, [name], figures)
    yield from (total, most, oldest, jobs, age)
    for flag, name, text in (
        ("paused_queues", "queues_paused", "Queues that are paused."),
        ("paused_schedules", "schedules_paused", "Schedules that are paused."),
        ("failed_schedules", "schedules_failed", "Schedules whose last run failed or was cut off."),
    ):
        yield GaugeMetricFamily(f"folkmoot_{name}", text, summary.get("flagged", {}).get(flag))


def _add_figures(
    counts: GaugeMetricFamily,
    ages: GaugeMetricFamily,
    labels: list[str],
    figures: Mapping[str, Any],
) -> None:
    for state in COUNTS:
        counts.add_metric([*labels, state], figures[state])
    for state in "ready", "running":
        # Omit the sample if there are jobs but their age is unknown.
        if figures[f"{state}_age"] is not None or not figures[state]:
            ages.add_metric([*labels, state], figures[f"{state}_age"] or 0)


def _histogram(
    name: str, meaning: str, bounds_s: Sequence[float], counts: Sequence[int], sum_s: float
) -> Metric:
    *below, count = accumulate(counts)
    buckets = [(f"{bound:g}", n) for bound, n in zip(bounds_s, below, strict=True)]
    return HistogramMetricFamily(name, meaning, [*buckets[::_BOUNDS_STEP], ("+Inf", count)], sum_s)


class _Scrape(Collector):
    def __init__(self, found: Mapping[str, Any]) -> None:
        self._found = found

    def collect(self) -> Iterator[Metric]:
        yield from families(self._found)
        yield from PROCESS_COLLECTOR.collect()


def render(found: Mapping[str, Any]) -> str:
    """Return the text for Prometheus, with the usual metrics of a process."""
    return generate_latest(_Scrape(found)).decode()
