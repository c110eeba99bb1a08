"""Generate the reference pages of settings, metrics and alerts from the files that define them."""

from __future__ import annotations

import ast
import json
import re
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import anyio
import yaml  # noqa: TID251 - the alert rules are a file of this repository

import folkmoot
from folkmoot.core import config
from folkmoot.core.diagnostics.limits import LIMITS
from folkmoot.server.admin.metrics import families
from folkmoot.settings.config_sources import SETTINGS

ALERTS = Path(__file__).parent.parent / "deploy/monitoring/alerts.yml"


def settings_page() -> str:
    """Return a table of defaults and meanings for each table of the configuration file."""
    meanings = _meanings()
    tables: dict[str, list[tuple[str, ...]]] = {}
    for setting in SETTINGS.values():
        default = "" if setting.default in (None, ()) else f"`{json.dumps(setting.default)}`"
        if "bytes" in setting.field.name and setting.default >= 1024:
            default += f" ({size(setting.default)})"
        meaning = meanings.get((setting.owner.__name__, setting.field.name))
        assert meaning, f"{setting.path} needs a docstring in core/config.py"
        rows = tables.setdefault(setting.path.rpartition(".")[0], [])
        rows.append((f"`{setting.path}`", default, meaning))
    blocks = [
        "# All settings\n\nDurations are in seconds and sizes in bytes. "
        "[Configuration](../configuration.md) explains how to set them.\n"
        "Those marked as replicated are [fixed when the cluster is created]"
        "(../capacity.md#replicated-limits).\n"
    ]
    for name, rows in tables.items():
        blocks.append(f"## `[{name}]`\n" if name else "## Top level\n")
        blocks.append(table(("Setting", "Default", "Meaning"), rows))
    return "\n".join(blocks)


def metrics_page() -> str:
    """Return the table of the metrics that a server exports."""
    rows = [
        (f"`{one.name}{'_total' * (one.type == 'counter')}`", one.type, one.documentation)
        for one in families(anyio.run(_server_report))
    ]
    return (
        "# Metrics\n\nServers export these [metrics](../monitoring.md#metrics) at `/metrics`.\n\n"
        + table(("Metric", "Type", "Meaning"), rows)
    )


def warnings_page() -> str:
    """Return the table of everything that fills up or expires."""
    rows = [
        (
            f"`{name}`",
            one.title,
            one.scope.name.lower(),
            "yes" if one.refused else f"by `{one.measure}`" if one.measure else "no",
            one.remedy,
        )
        for name, one in LIMITS.items()
    ]
    return (
        "# Limit warnings\n\n[Monitoring](../monitoring.md#limits-and-expiry-dates) explains when "
        "and where these warnings appear.\n\n"
        + table(("`limit`", "Measures", "Scope", "Fails `check`", "Remedy"), rows)
    )


def alerts_page() -> str:
    """Return the table of the supplied Prometheus alerts."""
    rules = yaml.safe_load(ALERTS.read_text(encoding="utf-8"))["groups"][0]["rules"]
    rows = [
        (
            f"`{rule['alert']}`",
            re.sub("{{.*?}}", "X", rule["annotations"]["summary"]),
            rule["annotations"]["description"],
        )
        for rule in rules
    ]
    return (
        "# Alerts\n\n[Monitoring](../monitoring.md#prometheus-and-grafana) shows how to load these "
        "rules. X stands for a cluster or a server.\n\n"
        + table(("Alert", "Meaning", "Action"), rows)
    )


def _meanings() -> dict[tuple[str, str], str]:
    """Return each field's docstring. One that follows a minimum and a maximum describes both."""
    found: dict[tuple[str, str], str] = {}
    tree = ast.parse(Path(config.__file__).read_text(encoding="utf-8"))
    for owner in (node for node in tree.body if isinstance(node, ast.ClassDef)):
        fields: list[str] = []
        for node in owner.body:
            if isinstance(node, ast.AnnAssign):
                assert isinstance(node.target, ast.Name)
                fields.append(node.target.id)
            elif isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant) and fields:
                text = " ".join(str(node.value.value).split()).replace("|", "\\|")
                found |= {
                    (owner.name, field): text for field in fields if field[:8] == fields[-1][:8]
                }
                fields = []
    return found


async def _server_report() -> dict[str, Any]:
    async with folkmoot.Node() as node:
        return node.server.replica.report.metrics(0)


def size(size_bytes: int) -> str:
    """Return a size in the largest unit that shows it exactly."""
    for unit, factor in (("GiB", 1 << 30), ("MiB", 1 << 20), ("MB", 10**6), ("KiB", 1 << 10)):
        if size_bytes % factor == 0:
            return f"{size_bytes // factor:,} {unit}"
    return f"{size_bytes:,} bytes"


def table(header: tuple[str, ...], rows: Iterable[tuple[str, ...]]) -> str:
    """Return a Markdown table."""
    lines = [header, ("---",) * len(header), *rows]
    return "".join(f"| {' | '.join(line)} |\n" for line in lines)
