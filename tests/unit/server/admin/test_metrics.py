"""The metrics, and that alerts and dashboard speak of those that there are."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import httpx
import pytest
import yaml  # noqa: TID251 - the files of Prometheus

import folkmoot
from folkmoot.admin import AdminApp
from folkmoot.client.client import Client
from folkmoot.gateway.app import _METRICS
from folkmoot.server.admin.metrics import families, render
from tests import ROOT
from tests.support.alerts import FILES, RULES, SLOW, STORIES, needs_prometheus, promtool
from tests.support.asyncio_only import anyio_backend  # noqa: F401


@pytest.fixture
async def found() -> dict[str, Any]:
    admin = folkmoot.AdminConfig(metrics_queues="mail")
    async with folkmoot.Node(folkmoot.NodeConfig(admin=admin)) as node:
        report = node.server.replica.report
        return report.metrics(0) | {"queues": report.queues(0)}


async def test_names_and_types_are_stable(found: dict[str, Any], rewrite: bool) -> None:
    listed = "".join(f"{one.name} {one.type}\n" for one in families(found))
    path = ROOT / "tests/data/golden/metrics.txt"
    if rewrite:
        path.write_text(listed)
    assert path.read_text() == listed, (
        "pytest tests/unit/server/admin --rewrite; and rename no metric"
    )


async def test_alerts_and_dashboard_use_what_there_is(found: dict[str, Any]) -> None:
    words = re.compile(r'folkmoot_\w+|(?:le|state)="[^"]+"')
    for path in FILES.iterdir():
        assert {*words.findall(path.read_text())} <= {*words.findall(render(found) + _METRICS)}
    assert [one["alert"] for one in RULES] == [f"Folkmoot{name}" for name in STORIES]


async def test_units_and_what_is_unknown(found: dict[str, Any]) -> None:
    found["storage"]["sync_ewma_ms"] = 2.0
    found["loop"]["turns_by_ms"] = [1] * len(found["loop"]["turns_by_ms"])
    text = render(found)
    assert "\nfolkmoot_log_sync_duration_seconds 0.002\n" in text
    assert f"{SLOW} 34.0\n" in text
    assert "\nfolkmoot_certificate_expiry" not in text, "0 would raise the alarm"


@pytest.mark.slow  # needs Prometheus
@needs_prometheus
async def test_names_follow_the_conventions(found: dict[str, Any]) -> None:
    promtool("check", "metrics", text=render(found))


@pytest.mark.slow  # needs Prometheus
@needs_prometheus
@pytest.mark.rotating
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


@pytest.mark.parametrize("fault", [{}, {"damage": ["a file is missing"]}, {"log_lost": "deleted"}])
async def test_damage_is_exported(found, fault):
    found["storage"] |= fault
    assert f"\nfolkmoot_data_damaged {len(fault)}.0\n" in render(found)


async def test_lag_is_what_a_member_has_not_confirmed(found: dict[str, Any]) -> None:
    found["last_index"] = 10
    found["members"] = [{"node_id": 2, "last_contact_s": 0.0, "match_index": 7}]
    assert '\nfolkmoot_member_lag_entries{member="2"} 3.0\n' in render(found)


async def test_a_scrape_counts_all_queues_and_names_only_the_listed(monkeypatch):
    monkeypatch.setattr("folkmoot.core.replica.admin.status.QUEUES_PER_REQUEST", 2)
    admin = folkmoot.AdminConfig(metrics_queues="mail, absent,mail")
    async with folkmoot.Node(folkmoot.NodeConfig(admin=admin)) as node:
        async with Client([node.client_address], node.transport) as client:
            for name in "mail", "mail", *(f"secret{number}" for number in range(6)):
                await client.resource(name, "queue").command("put", b"")
        state = node.server.replica.raft.state
        later_ms = state.unix_ms() + 1_000_000  # no client is left to advance log time
        monkeypatch.setattr(state, "unix_ms", lambda: later_ms)
        async with httpx.AsyncClient(transport=httpx.ASGITransport(AdminApp(node))) as http:
            text = (await http.get("http://localhost/metrics")).text
    values = {name: float(value) for name, value in re.findall(r"\nfolkmoot_(\S+) (\S+)", text)}
    assert values['jobs{state="ready"}'] == 8
    assert values['jobs_per_queue_max{state="ready"}'] == 2
    assert values['queue_jobs{queue="mail",state="ready"}'] == 2
    assert values['queue_jobs{queue="absent",state="ready"}'] == 0
    assert 999 < values['oldest_job_age_seconds{state="ready"}'] < 1100
    assert 999 < values['queue_oldest_job_age_seconds{queue="mail",state="ready"}'] < 1100
    assert "secret" not in text


async def test_an_unknown_running_age_has_no_value(found):
    series = 'folkmoot_oldest_job_age_seconds{state="running"}'
    assert f"{series} 0.0" in render(found)
    found["queues"]["maxima"]["running"] = 1
    assert series not in render(found)


def test_a_pattern_of_queues_is_rejected():
    with pytest.raises(folkmoot.ConfigError, match="list each name in full"):
        folkmoot.AdminConfig(metrics_queues="mail/*")


@pytest.mark.slow  # needs Prometheus
@needs_prometheus
def test_a_job_of_gateways_needs_no_leader(tmp_path: Path) -> None:
    series = {
        'up{job="folkmoot-gateway"}': "1x30 0x30",
        'folkmoot_gateway_info{job="folkmoot-gateway"}': "1x30 stale",
        'up{job="folkmoot"}': "0x60",
    }
    firing = 'count by (job) (ALERTS{alertname="FolkmootNoLeader",alertstate="firing"})'
    only_servers = [{"labels": '{job="folkmoot"}', "value": 1}]
    test = {
        "interval": "1m",
        "input_series": [{"series": name, "values": values} for name, values in series.items()],
        "promql_expr_test": [
            {"expr": firing, "eval_time": at, "exp_samples": only_servers} for at in ("20m", "1h")
        ],
    }
    file = tmp_path / "test.yml"
    file.write_text(yaml.safe_dump({"rule_files": [str(FILES / "alerts.yml")], "tests": [test]}))
    promtool("test", "rules", file)
