"""OpenTelemetry, in a process of its own: once it is set up, every cluster tells it things."""

import subprocess
import sys
from pathlib import Path

import pytest


@pytest.mark.slow
def test_spans_and_metrics() -> None:
    checks = Path(__file__).parent / "opentelemetry_checks.py"
    plugins = "--disable-plugin-autoload", "-p", "anyio.pytest_plugin", "-p", "pytest_timeout"
    command = [sys.executable, "-m", "pytest", "-q", *plugins, checks]
    done = subprocess.run(command, capture_output=True, text=True, timeout=50)
    assert "2 passed" in done.stdout, done.stdout + done.stderr


LATE_PROVIDER = """
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
import folkmoot

telemetry = folkmoot.open("memory://").client.telemetry
assert not telemetry.is_active
trace.set_tracer_provider(TracerProvider())
assert telemetry.is_active
"""


@pytest.mark.slow
def test_an_imported_sdk_records_nothing_until_it_has_a_provider() -> None:
    subprocess.run([sys.executable, "-c", LATE_PROVIDER], check=True, timeout=50)
