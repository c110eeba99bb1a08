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
MANIFESTS = {
    (one["kind"], one["metadata"]["name"]): one
    for name in yaml.safe_load((DEPLOY / "kubernetes/kustomization.yaml").read_text())["resources"]
    for one in yaml.safe_load_all((DEPLOY / "kubernetes" / name).read_text())
}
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


def pod(name: str, config_map: dict[str, str]) -> Program:
    spec = MANIFESTS["StatefulSet", name.rpartition("-")[0]]["spec"]["template"]["spec"]
    (container,) = spec["containers"]
    environment, fields = {}, {"metadata.name": name, "metadata.namespace": NAMESPACE}
    for one in container["env"]:
        match one.get("valueFrom"):
            case {"fieldRef": {"fieldPath": path}}:
                environment[one["name"]] = fields[path]
            case {"configMapKeyRef": {"key": key, "optional": True}}:
                if key in config_map:
                    environment[one["name"]] = config_map[key]
            case _:
                environment[one["name"]] = one["value"]
    return attrs.evolve(
        image(None, **environment),
        command=container["command"],
        probes={
            key.removesuffix("Probe"): _probe(container, **value["httpGet"])
            for key, value in container.items()
            if key.endswith("Probe")
        },
        grace_s=spec["terminationGracePeriodSeconds"],
    )


def _probe(container: Any, port: str, path: str, scheme: str = "HTTP") -> str:
    (number,) = [one["containerPort"] for one in container["ports"] if one["name"] == port]
    return f"curl -fsk {scheme}://127.0.0.1:{number}{path}"  # a kubelet verifies nothing either
