"""Spans and metrics, as an application's OpenTelemetry gets them."""

from __future__ import annotations

from typing import Any

import pytest
from opentelemetry import metrics, trace
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

import folkmoot
import folkmoot.sync

SPANS, METRICS = InMemorySpanExporter(), InMemoryMetricReader()


@pytest.fixture(scope="module", autouse=True)
def sdk() -> None:
    provider = TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(SPANS))
    trace.set_tracer_provider(provider)
    metrics.set_meter_provider(MeterProvider([METRICS]))


def measured() -> dict[str, list[tuple[int, dict[str, Any]]]]:
    """Per metric: how often something was recorded, with which attributes."""
    data: Any = METRICS.get_metrics_data()
    scopes = [scope for resource in data.resource_metrics for scope in resource.scope_metrics]
    return {
        metric.name: [(point.count, dict(point.attributes)) for point in metric.data.data_points]
        for scope in scopes
        for metric in scope.metrics
    }


def test_operations_and_grants_of_a_thread() -> None:
    """The spans lie below that of the thread's own code, though an event loop does the work."""
    SPANS.clear()
    with folkmoot.sync.open("memory://") as cluster:
        with trace.get_tracer("app").start_as_current_span("request") as request:
            with cluster.lock("l").hold(timeout=5):
                cluster.map("users").set("ada", 1)
                assert cluster.map("users").get("ada") == 1
            with pytest.raises(folkmoot.ConditionFailed):
                cluster.map("users").set("ada", 1, if_version=1)
        with pytest.raises(folkmoot.LockLost), cluster.lock("l"):
            cluster.lock("l").break_lock()
    spans = [one for one in SPANS.get_finished_spans() if one.parent is not None]
    assert [one.name for one in spans] == [
        "lock.acquire l",
        "map.set users",
        "map.get users",
        "map.set users",
    ]
    context = request.get_span_context()
    assert {one.parent.span_id for one in spans if one.parent} == {context.span_id}
    assert spans[1].attributes == {
        "db.system.name": "folkmoot",
        "db.operation.name": "map.set",
        "db.collection.name": "users",
    }
    assert spans[3].attributes is not None
    assert spans[3].attributes["error.type"] == "condition_failed"
    found = measured()
    took = {one["db.operation.name"]: count for count, one in found["db.client.operation.duration"]}
    assert took["map.get"] == 1
    assert found["folkmoot.grant.wait.duration"] == [(2, {"folkmoot.type": "lock"})]
    held_for = found["folkmoot.grant.hold.duration"]
    assert [(count, one["folkmoot.lost"]) for count, one in held_for] == [(1, False), (1, True)]
    for scope in METRICS.get_metrics_data().resource_metrics[0].scope_metrics:
        if scope.scope.name == "folkmoot":
            assert [one.data.data_points[0].explicit_bounds[0] for one in scope.metrics] == [
                0.001
            ] * 3


def test_span_names_without_resource_names(monkeypatch):
    SPANS.clear()
    monkeypatch.setenv("FOLKMOOT_CLIENT_SPAN_NAMES", "operation")
    with folkmoot.sync.open("memory://") as cluster:
        cluster.map("users").set("ada", 1)
    (span,) = SPANS.get_finished_spans()
    assert (span.name, span.attributes["db.collection.name"]) == ("map.set", "users")
    with pytest.raises(folkmoot.ConfigError, match="expected 'resource' or 'operation'"):
        folkmoot.ClientConfig(span_names="operations")
