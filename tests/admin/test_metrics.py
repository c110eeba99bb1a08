"""The metrics, and that alerts and dashboard speak of those that there are."""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml  # noqa: TID251 - the files of Prometheus

import folkmoot
from folkmoot.admin.metrics import families, render

pytestmark = pytest.mark.anyio

ROOT = Path(__file__).parents[2]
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
    "MemoryLow": {"memory_low": ("0+0", "1+0")},
    "ManyConnections": {"connections": ("7+0", "9+0"), "connections_limit": ("10+0",) * 2},
    "CertificateEnds": {"certificate_expiry_timestamp_seconds": ("2000000+0", "1000000+0")},
    "CertificateReloadFailed": {"certificate_reload_failed": ("0+0", "1+0")},
    "SlowTurns": {"turn_duration_seconds_count": ("0+9000",) * 2, SLOW: ("0+9000", "0+8999")},
    "SessionsLost": {"sessions_lost_total": ("50+0", "0+1")},
    "WatchersFallBehind": {"resyncs_total": ("50+0", "0+1")},
    "ResourceBroken": {"resources_broken": ("0+0", "1+0")},
    "StatesDiffer": {"resources_differing": ("0+0", "1+0")},
    "ClockDrift": {"time_seconds": ("0.5+60", "0+59.9")},
}
"""For each alert its series, while all is well and when not: the start, and a minute's step."""


@pytest.fixture
def anyio_backend() -> str:
    return "asyncio"


@pytest.fixture
async def found() -> dict[str, Any]:
    async with folkmoot.Node() as node:
        return node.server.replica.report.metrics(0)


async def test_names_and_types_are_stable(found: dict[str, Any], rewrite: bool) -> None:
    listed = "".join(f"{one.name} {one.type}\n" for one in families(found))
    path = ROOT / "tests/golden/metrics.txt"
    if rewrite:
        path.write_text(listed)
    assert path.read_text() == listed, "pytest tests/admin --rewrite; and rename no metric"


async def test_alerts_and_dashboard_use_what_there_is(found: dict[str, Any]) -> None:
    words = re.compile(r'folkmoot_\w+|le="[^"]+"')
    for path in FILES.iterdir():
        assert {*words.findall(path.read_text())} <= {*words.findall(render(found))}
    assert [one["alert"] for one in RULES] == [f"Folkmoot{name}" for name in STORIES]


async def test_units_and_what_is_unknown(found: dict[str, Any]) -> None:
    found["storage"]["sync_ewma_ms"] = 2.0
    found["loop"]["turns_by_ms"] = [1] * len(found["loop"]["turns_by_ms"])
    text = render(found)
    assert "\nfolkmoot_log_sync_duration_seconds 0.002\n" in text
    assert f"{SLOW} 34.0\n" in text
    assert "\nfolkmoot_certificate_expiry" not in text, "0 would raise the alarm"


def promtool(*words: object, text: str = "") -> None:
    command = ["promtool", *map(str, words)]
    done = subprocess.run(command, input=text, capture_output=True, text=True, check=False)
    assert not done.returncode, done.stdout + done.stderr


@needs_prometheus
async def test_names_follow_the_conventions(found: dict[str, Any]) -> None:
    promtool("check", "metrics", text=render(found))


@needs_prometheus
def test_each_alert_fires_when_it_should_and_not_else(tmp_path: Path) -> None:
    tests = []
    for name, story in STORIES.items():
        firing = f'count(ALERTS{{alertname="Folkmoot{name}",alertstate="firing"}}) or vector(0)'
        for count in 0, 1:
            series = [
                {
                    "series": 'up{job="folkmoot"}' if metric == "up" else f"folkmoot_{metric}",
                    "values": f"{values[count]}x60",
                }
                for metric, values in story.items()
            ]
            asked = {"expr": firing, "eval_time": "1h", "exp_samples": [{"value": count}]}
            tests.append({"interval": "1m", "input_series": series, "promql_expr_test": [asked]})
    path = tmp_path / "tests.yml"
    path.write_text(yaml.safe_dump({"rule_files": [str(FILES / "alerts.yml")], "tests": tests}))
    promtool("test", "rules", path)


async def test_lag_is_what_a_member_has_not_confirmed(found: dict[str, Any]) -> None:
    found["last_index"] = 10
    found["members"] = [{"node_id": 2, "last_contact_s": 0.0, "match_index": 7}]
    assert '\nfolkmoot_member_lag_entries{member="2"} 3.0\n' in render(found)
