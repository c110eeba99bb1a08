"""The files of deploy/, as the checkers of their formats see them."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from folkmoot.server.server import STOP_TIMEOUT_S
from tools import deploy_files as files


def run(*command: str | Path) -> tuple[int, str]:
    done = subprocess.run(command, capture_output=True, text=True)
    return done.returncode, done.stdout + done.stderr


@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="needs systemd-analyze")
def test_systemd_finds_nothing_wrong(tmp_path: Path) -> None:
    for path in (files.DEPLOY / "systemd").iterdir():
        if path.suffix != ".toml":
            text = path.read_text().replace("/opt/folkmoot/bin", str(Path(sys.executable).parent))
            (tmp_path / path.name).write_text(text)
    code, said = run("systemd-analyze", "verify", *tmp_path.iterdir())
    assert code == 0, said
    assert "folkmoot" not in said  # of an unknown directive it only warns


def test_compose_finds_nothing_wrong() -> None:
    for tool in (["docker", "compose"], ["docker-compose"]):
        if shutil.which(tool[0]) and run(*tool, "version")[0] == 0:
            assert run(*tool, "-f", files.DEPLOY / "compose.yaml", "config", "--quiet") == (0, "")
            return
    pytest.skip("needs Docker Compose")


def test_the_manifests_fit_the_schema_of_kubernetes() -> None:
    tool = Path(sys.executable).with_name("kubernetes-validate")
    if not tool.exists():
        pytest.skip("needs kubernetes-validate")
    paths = [files.DEPLOY / "kubernetes" / name for name in ("servers.yaml", "admin.yaml")]
    code, said = run(tool, "--strict", *paths)
    assert (code, said.count(" passed ")) == (0, len(files.MANIFESTS)), said


def test_the_kubernetes_manifests_are_consistent_with_each_other_and_the_image() -> None:
    template = files.SERVERS["template"]
    members = files.MANIFESTS["Service", files.SERVERS["serviceName"]]["spec"]
    clients = files.MANIFESTS["Service", "folkmoot"]["spec"]
    budget = files.MANIFESTS["PodDisruptionBudget", "folkmoot"]["spec"]
    assert files.SERVERS["podManagementPolicy"] == "Parallel"
    assert members["publishNotReadyAddresses"]
    assert 2 * budget["maxUnavailable"] < files.SERVERS["replicas"]
    for selector in (members["selector"], clients["selector"], budget["selector"]["matchLabels"]):
        assert selector == template["metadata"]["labels"]
    (container,) = template["spec"]["containers"]
    mounts = {one["name"]: one["mountPath"] for one in container["volumeMounts"]}
    assert f"FOLKMOOT_DATA_DIR={mounts['data']}/" in (files.ROOT / "Dockerfile").read_text()
    assert {"name": "FOLKMOOT_TLS_DIRECTORY", "value": mounts["tls"]} in container["env"]


def test_each_deployment_allows_a_server_enough_time_to_stop() -> None:
    unit = (files.DEPLOY / "systemd/folkmoot.service").read_text()
    for grace_s in (
        re.findall(r"TimeoutStopSec=(\d+)", unit)[0],
        files.SERVICES["folkmoot-1"]["stop_grace_period"].removesuffix("s"),
        files.SERVERS["template"]["spec"]["terminationGracePeriodSeconds"],
    ):
        assert float(grace_s) >= 2 * STOP_TIMEOUT_S


def test_the_manual_has_the_commands_that_the_real_deployments_run() -> None:
    code, said = run(
        sys.executable, "-m", "tests.testbeds.deploy", "--help"
    )  # importing looks them up
    assert code == 0, said
