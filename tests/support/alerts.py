"""The alert rules, the series that make each one fire, and Prometheus's tool for checking them."""

from __future__ import annotations

import shutil
import subprocess

import pytest
import yaml  # noqa: TID251 - the files of Prometheus

from tests import ROOT

FILES = ROOT / "deploy/monitoring"
RULES = yaml.safe_load((FILES / "alerts.yml").read_text())["groups"][0]["rules"]
needs_prometheus = pytest.mark.skipif(
    not (shutil.which("promtool") and shutil.which("prometheus")), reason="apt install prometheus"
)
SLOW = 'turn_duration_seconds_bucket{le="0.157772"}'
STORIES: dict[str, dict[str, tuple[str, str]]] = {
    "NoLeader": {"is_leader": ("1+0", "0+0")},
    "AllDrained": {"is_drained": ("0+0", "1+0")},
    "ServerDown": {"up": ("1+0", "0+0")},
    "NoTargets": {"up": ("0+0", "1 1 stale _")},
    "MemberAway": {"member_silence_seconds": ("0.1+0", "0+60")},
    "MemberStalled": {
        "member_stalled_seconds": ("0+60",) * 2,
        "member_silence_seconds": ("0+60", "0.1+0"),
    },
    "DiskStalled": {"disk_stalled_seconds": ("0.1+0", "0+60")},
    "ManyElections": {"term": ("90+0", "1+1")},
    "DiskWillFill": {"disk_free_bytes": ("1000-1", "1000-2"), "disk_reserve_bytes": ("99+0",) * 2},
    "DiskLow": {"disk_low": ("0+0", "1+0")},
    "DataDamaged": {"data_damaged": ("0+0", "1+0")},
    "MemoryLow": {"memory_low": ("0+0", "1+0")},
    "ManyConnections": {"connections": ("7+0", "9+0"), "connections_limit": ("10+0",) * 2},
    "LimitNear": {
        'limit_usage_ratio{limit="resources"}': ("0.79+0", "0.8+0"),
        'limit_usage_ratio{limit="connections"}': ("0.9+0",) * 2,
    },
    "LimitReached": {'limit_refusing{limit="resources"}': ("0+0", "1+0")},
    "ClientCredentialEnds": {
        'limit_expiry_timestamp_seconds{limit="client_token"}': ("2000000+0", "1000000+0"),
        'limit_expiry_timestamp_seconds{limit="server_certificate"}': ("1000000+0",) * 2,
    },
    "CertificateEnds": {"certificate_expiry_timestamp_seconds": ("2000000+0", "1000000+0")},
    "CertificateReloadFailed": {"certificate_reload_failed": ("0+0", "1+0")},
    "SlowTurns": {"turn_duration_seconds_count": ("0+9000",) * 2, SLOW: ("0+9000", "0+8999")},
    "SessionsLost": {"sessions_lost_total": ("50+0", "0+1")},
    "WatchersFallBehind": {"resyncs_total": ("50+0", "0+1")},
    "ResourceBroken": {"resources_broken": ("0+0", "1+0")},
    "StatesDiffer": {"resources_differing": ("0+0", "1+0")},
    "ClockDrift": {"time_seconds": ("0.5+60", "0+59.9")},
    "JobsWaiting": {
        'oldest_job_age_seconds{state="ready",instance="a"}': ("800+0", "0+60"),
        'oldest_job_age_seconds{state="ready",instance="cut off"}': ("0+60",) * 2,
    },
    "JobRunsLong": {'oldest_job_age_seconds{state="running"}': ("3000+0", "3000+60")},
    "DeadLetters": {'jobs{state="dead"}': ("0+0", "1+0"), 'jobs{state="ready"}': ("9+0",) * 2},
    "DeadLettersDropped": {"dead_letters_dropped_total": ("50+0", "0+1")},
}
"""Alert -> series -> (healthy values, firing values), as promtool's "start+step" per minute."""


def promtool(*words: object, text: str = "") -> None:
    command = ["promtool", *map(str, words)]
    done = subprocess.run(command, input=text, capture_output=True, text=True, check=False)
    assert not done.returncode, done.stdout + done.stderr
