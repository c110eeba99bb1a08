"""The files of deploy/, parsed."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import yaml  # noqa: TID251 - the files of Compose and Kubernetes

ROOT = Path(__file__).parents[1]
DEPLOY = ROOT / "deploy"
NAMESPACE = "shop"


def objects(*texts: str) -> dict[tuple[str, str], Any]:
    """Parse manifests, and index them by kind and name."""
    found = [one for text in texts for one in yaml.safe_load_all(text) if one]
    indexed = {(one["kind"], one["metadata"]["name"]): one for one in found}
    assert len(indexed) == len(found), "two objects have the same name"
    return indexed


_RESOURCES = yaml.safe_load((DEPLOY / "kubernetes/kustomization.yaml").read_text())["resources"]
MANIFESTS = objects(*((DEPLOY / "kubernetes" / name).read_text() for name in _RESOURCES))
SERVERS = MANIFESTS["StatefulSet", "folkmoot"]["spec"]
SERVICES = yaml.safe_load((DEPLOY / "compose.yaml").read_text())["services"]


def pod_template(workload: Any) -> Any:
    return workload["spec"].get("jobTemplate", workload)["spec"]["template"]
