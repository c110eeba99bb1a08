"""The guards in the chart's shell scripts, with a stand-in for `folkmoot` that prints its call."""

import os
import subprocess

import pytest

from tools import chart

pytestmark = chart.needs_helm

STUB = """#!/bin/sh
echo "ran $1 $2"
[ -z "$FAILS" ] || exit 69
[ "$2" != save ] || touch "$5"
"""


@pytest.fixture(scope="module")
def scripts():
    found = chart.render(
        "--set=backup.enabled=true,backup.keep=2,restore.file=a.fm",
        "--set-json=restore.after=3000000007",
    )
    server = found["StatefulSet", "folkmoot"]["spec"]["template"]["spec"]
    backup = found["CronJob", "folkmoot-backup"]["spec"]["jobTemplate"]["spec"]["template"]["spec"]
    containers = server["initContainers"] + server["containers"] + backup["containers"]
    return {one["name"]: one["command"] for one in containers}


@pytest.fixture
def volume(tmp_path):
    (tmp_path / "volume/data").mkdir(parents=True)
    return tmp_path / "volume"


def run(command, volume, **variables):
    stub = volume.with_name("folkmoot")
    stub.write_text(STUB)
    stub.chmod(0o755)
    environment = {"PATH": f"{stub.parent}:{os.defpath}", "FOLKMOOT_DATA_DIR": f"{volume}/data"}
    environment |= {"POD": "folkmoot-0", "NAMESPACE": "shop", **variables}
    command = [word.replace("/var/lib/folkmoot-backup", str(volume)) for word in command]
    return subprocess.run(command, env=environment, capture_output=True, text=True)


@pytest.mark.parametrize(
    ("variables", "has_data", "output"),
    [
        ({}, False, "ran snapshot restore"),
        ({}, True, "not restoring"),
        ({"BEGUN": "true"}, False, "not restoring"),
        ({"POD": "folkmoot-1"}, False, "not restoring"),
    ],
)
def test_only_the_first_pod_of_a_new_cluster_restores(scripts, volume, variables, has_data, output):
    if has_data:
        (volume / "data/MANIFEST").touch()
    done = run(scripts["restore"], volume, **variables)
    assert (done.returncode, done.stdout[: len(output)]) == (0, output)


def test_a_restore_starts_after_the_replaced_cluster(scripts):
    assert "--after 3000000007 " in " ".join(scripts["restore"])


def test_no_empty_cluster_starts_after_a_failed_restore(scripts, volume):
    assert run(scripts["restore"], volume, FAILS="yes").returncode == 69
    refused = run(scripts["folkmoot"], volume)
    assert (refused.returncode, refused.stdout) == (1, "")
    assert "a restore into this volume failed" in refused.stderr
    (volume / "data/MANIFEST").touch()
    assert run(scripts["folkmoot"], volume).stdout.startswith("ran server")


def test_old_backups_are_deleted_only_after_a_successful_one(scripts, volume):
    kept = {"data", "folkmoot-20010101T000000Z.fm", "folkmoot-other-20000101T000000Z.fm", "a.fm"}
    old = {*kept, "folkmoot-19990101T000000Z.fm", "folkmoot-20000101T000000Z.fm"}
    for name in *old, "folkmoot-20000101T000000Z.fm.1.partial":
        (volume / name).touch()
        os.utime(volume / name, (0, 0))
    assert run(scripts["backup"], volume, FAILS="yes").returncode == 69
    assert set(os.listdir(volume)) == old
    assert run(scripts["backup"], volume).returncode == 0
    (saved,) = set(os.listdir(volume)) - old
    assert set(os.listdir(volume)) == {*kept, saved}


def test_a_sole_server_creates_its_cluster_only_once(scripts, volume):
    def creates(**variables):
        return "ran server --create" in run(scripts["folkmoot"], volume, **variables).stdout

    assert creates()
    assert not creates(BEGUN="true")
    (volume / "data/MANIFEST").touch()
    assert not creates()
