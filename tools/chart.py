"""Render the Helm chart. `python -m tools.chart` rewrites the generated files.

The chart takes its version, settings and alerts from the project. The kustomize manifests are
the chart's default output, without the hooks.
"""

import json
import re
import shutil
import subprocess

import pytest
import yaml  # noqa: TID251 - Kubernetes manifests

from folkmoot.core.version import __version__
from folkmoot.settings.config_sources import SETTINGS
from tools.chart_schema import DEFINITIONS, schema_of
from tools.deploy_files import DEPLOY, NAMESPACE, objects

CHART = DEPLOY / "helm/folkmoot"
PRODUCTION = DEPLOY / "helm/examples/production.yaml"
SIDECAR = DEPLOY / "helm/examples/gateway-sidecar.yaml"
RESCUE = DEPLOY / "helm/examples/rescue.yaml"
HEADER = "# Generated from deploy/{} by `python -m tools.chart`.\n"
RESERVED = re.compile(
    r"node_id|members|data_dir|storage\.keyring|.*(_address|listen)|(join|tls|client)\..*"
)
"""Settings that the chart controls or that servers ignore."""

needs_helm = pytest.mark.skipif(not shutil.which("helm"), reason="needs helm")


class Rejected(Exception):
    """Helm exited with an error."""


def helm(*arguments, kubeconfig="/dev/null"):
    command = ["helm", f"--kubeconfig={kubeconfig}", f"--namespace={NAMESPACE}", *arguments]
    done = subprocess.run(command, capture_output=True, text=True)
    if done.returncode:
        raise Rejected(done.stdout + done.stderr)
    return done.stdout


def template(*options, release="folkmoot", path=CHART, **keywords):
    defaults = "--kube-version=1.29.0", "--set=image.repository=folkmoot"
    return helm("template", release, path, *defaults, *options, **keywords)


def render(*options, **keywords):
    return objects(template(*options, **keywords))


def _schema(alerts):
    def table():
        return {"type": "object", "additionalProperties": False, "properties": {}}

    schema = json.loads((CHART / "values.schema.json").read_text())
    config = schema["properties"]["config"] = table()
    schema["definitions"] |= DEFINITIONS
    for path, setting in SETTINGS.items():
        if not RESERVED.fullmatch(path):
            section, _, name = path.rpartition(".")
            parent = config["properties"].setdefault(section, table()) if section else config
            parent["properties"][name] = schema_of(setting)
    names = [rule["alert"] for one in yaml.safe_load(alerts)["groups"] for rule in one["rules"]]
    schema["properties"]["alerts"]["properties"]["disabled"]["items"] = {"enum": names}
    return re.sub(r"\{\n +(.*)\n +\}", r"{ \1 }", json.dumps(schema, indent=2)) + "\n"


def _manifest(*templates):
    text = template(*(f"--show-only=templates/{name}.yaml" for name in templates))
    text = re.sub(r"(?m)^(# Source: .*\n|  namespace: .*\n  labels:\n(    .*\n)+| *\n)", "", text)
    text = text.replace(f'"folkmoot:{__version__}"', "folkmoot")
    return HEADER.format("helm/folkmoot") + text.removeprefix("---\n")


def generated_inputs():
    """Yield each generated file of the chart and its text. This does not need helm."""
    head = (CHART / "Chart.yaml").read_text().partition("\nversion:")[0]
    semver = re.sub(r"\.?(?=[a-z])", "-", __version__, count=1)
    yield CHART / "Chart.yaml", f'{head}\nversion: {semver}\nappVersion: "{__version__}"\n'
    alerts = (DEPLOY / "monitoring/alerts.yml").read_text()
    yield CHART / "files/alerts.yml", HEADER.format("monitoring/alerts.yml") + alerts
    yield CHART / "values.schema.json", _schema(alerts)


def generated():
    """Yield each generated file and its text, the chart's inputs first."""
    yield from generated_inputs()
    yield DEPLOY / "kubernetes/servers.yaml", _manifest("services", "policies", "statefulset")
    yield DEPLOY / "kubernetes/admin.yaml", _manifest("admin")


if __name__ == "__main__":
    for path, text in generated():
        path.write_text(text)
