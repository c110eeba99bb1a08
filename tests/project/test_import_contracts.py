"""Each contract in `.importlinter` rejects a planted import."""

import configparser
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests import ROOT

PLANTED = {
    "cycles": ("folkmoot/core/raft/log.py", "folkmoot.core.raft.node"),
    "layers": ("folkmoot/client/client.py", "folkmoot.server.storage.keyring"),
    "pure": ("folkmoot/core/config.py", "threading"),
    "core": ("folkmoot/core/state/applying/commands.py", "folkmoot.core.raft.log"),
    "server-layers": ("folkmoot/server/storage/recovery.py", "folkmoot.server.server"),
    "replica": ("folkmoot/core/replica/serving/output.py", "folkmoot.core.replica.admin.status"),
    "primitives": ("folkmoot/primitives/base/proxy.py", "folkmoot.primitives.locking.lock"),
    "sync": ("folkmoot/sync/runtime/call.py", "folkmoot.sync.mutex"),
    "cli": ("folkmoot/cli/common/output.py", "folkmoot.cli.local.up"),
    "gateway": ("folkmoot/gateway/leases.py", "folkmoot.primitives.grants.claim"),
    "clients": ("folkmoot/primitives/maps/map.py", "folkmoot.core.raft.log"),
    "client-state": ("folkmoot/client/client.py", "folkmoot.core.state.sessions"),
    "server": ("folkmoot/server/server.py", "folkmoot.client.session.retry"),
    "storage": ("folkmoot/server/storage/disk/files.py", "folkmoot.core.raft.log"),
    "reports": ("folkmoot/server/reports/units.py", "folkmoot.core.protocol.batch"),
    "core-init": ("folkmoot/core/__init__.py", "folkmoot.client.client"),
    "tests": ("benchmarks/harness/report.py", "tests.support.low_bounds"),
}
CONFIG = configparser.ConfigParser()
CONFIG.read(ROOT / ".importlinter")
CONTRACTS = [name.rpartition(":")[2] for name in CONFIG.sections() if ":contract:" in name]


@pytest.fixture(scope="module")
def tree(tmp_path_factory):
    copy = tmp_path_factory.mktemp("tree")
    for name in ("folkmoot", "benchmarks", "tests", "tools"):
        shutil.copytree(ROOT / name, copy / name, ignore=shutil.ignore_patterns("__pycache__"))
    shutil.copy(ROOT / ".importlinter", copy)
    return copy


@pytest.mark.rotating
@pytest.mark.slow
@pytest.mark.parametrize("contract", CONTRACTS)
def test_a_planted_import_breaks_the_contract(tree, contract):
    path, module = PLANTED[contract]
    with (tree / path).open("a") as file:
        file.write(f"def late():\n    if TYPE_CHECKING:\n        import {module}\n")
    command = [Path(sys.executable).with_name("lint-imports"), "--no-cache", "--contract", contract]
    done = subprocess.run(command, cwd=tree, capture_output=True, text=True)
    shutil.copy(ROOT / path, tree / path)
    assert "0 kept, 1 broken" in done.stdout, done.stdout + done.stderr
    assert done.returncode == 1
