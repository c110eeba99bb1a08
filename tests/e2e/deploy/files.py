"""What Docker, Compose, systemd and a kubelet would run, read from the files that they are given.

It knows as much of each format as these files use.
"""

from __future__ import annotations

import json
import shlex
from pathlib import Path
from signal import Signals
from typing import Any

import attrs
import yaml  # noqa: TID251 - the files of Compose and Kubernetes

ROOT = Path(__file__).parents[3]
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


@attrs.frozen
class Program:
    command: list[str]
    environment: dict[str, str]
    probes: dict[str, str]
    """Lines for a shell, by the names that Kubernetes has for them."""
    stop_signal: Signals
    grace_s: float = 10


def image(arguments: list[str] | None = None, **more: str) -> Program:
    lines = (ROOT / "Dockerfile").read_text().replace("\\\n", "").splitlines()
    said = dict(line.split(" ", 1) for line in lines if line[:1].isupper())
    environment = dict(word.split("=", 1) for word in said["ENV"].split())
    return Program(
        json.loads(said["ENTRYPOINT"]) + (arguments or json.loads(said["CMD"])),
        environment | more,
        {"readiness": said["HEALTHCHECK"].partition(" CMD ")[2]},
        Signals[said["STOPSIGNAL"]],
    )


def service(name: str) -> Program:
    said = SERVICES[name]
    grace_s = float(said["stop_grace_period"].removesuffix("s"))
    return attrs.evolve(image(said["command"], **said["environment"]), grace_s=grace_s)


def directive(file: str, name: str) -> list[str]:
    lines = (DEPLOY / "systemd" / file).read_text().splitlines()
    found = [line.partition("=")[2] for line in lines if line.startswith(f"{name}=")]
    return [one.replace("%%", "%").replace("$$", "$") for one in found]


def unit() -> Program:
    names = "ExecStart", "KillSignal", "TimeoutStopSec"
    (command,), (stop,), (grace_s,) = (directive("folkmoot.service", one) for one in names)
    return Program(shlex.split(command), {}, image().probes, Signals[stop], float(grace_s))


def pod_template(workload: Any) -> Any:
    return workload["spec"].get("jobTemplate", workload)["spec"]["template"]


def pod(name: str, config_map: dict[str, str]) -> Program:
    spec = pod_template(MANIFESTS["StatefulSet", name.rpartition("-")[0]])["spec"]
    (container,) = spec["containers"]
    return program(name, spec, container, {"folkmoot": config_map})


def program(name: str, spec: Any, container: Any, data: dict[str, dict[str, str]]) -> Program:
    """Return a container of the pod `name`. `data` holds ConfigMaps and Secrets by name."""
    environment, fields = {}, {"metadata.name": name, "metadata.namespace": NAMESPACE}
    for one in container["env"]:
        match one.get("valueFrom"):
            case {"fieldRef": {"fieldPath": path}}:
                environment[one["name"]] = fields[path]
            case {"configMapKeyRef": source} | {"secretKeyRef": source}:
                if source["key"] in data.get(source["name"], {}) or not source.get("optional"):
                    environment[one["name"]] = data[source["name"]][source["key"]]
            case _:
                environment[one["name"]] = one["value"]
    return attrs.evolve(
        image(None, **environment),
        command=container["command"] + container.get("args", []),
        probes={
            key.removesuffix("Probe"): _probe(container, value)
            for key, value in container.items()
            if key.endswith("Probe")
        },
        grace_s=spec.get("terminationGracePeriodSeconds", 30),
    )


def _probe(container: Any, probe: Any) -> str:
    if "exec" in probe:
        return shlex.join(probe["exec"]["command"])
    return _http_get(container, **probe["httpGet"])


def _http_get(container: Any, port: str, path: str, scheme: str = "HTTP") -> str:
    (number,) = [one["containerPort"] for one in container["ports"] if one["name"] == port]
    return f"curl -fsk {scheme}://127.0.0.1:{number}{path}"  # a kubelet verifies nothing either
