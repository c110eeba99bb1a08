"""A background server outlives the installation that started it."""

import json
import shutil

import httpx
import pytest

from tests import ROOT
from tests.support.polling import wait_until

pytestmark = pytest.mark.slow

WORKER = """
import sys, folkmoot.sync
with folkmoot.sync.open(config=folkmoot.ClientConfig(session_timeout_s=60)) as cluster:
    cluster.map("flags").set("beta", True)
    with cluster.lock("work"):
        print(folkmoot.__file__, flush=True)
        input()
"""
LATE_IMPORTS = """
import ast, re, sys, anyio, cryptography, folkmoot.shared.background
anyio.open_signal_receiver  # used while a server starts
anyio.run(folkmoot.shared.installation.Installation().load)
loaded, wanted = dict(sys.modules), set()
for name, module in loaded.items():
    if name.startswith("folkmoot"):
        source = open(module.__file__, encoding="utf-8").read()
        for attribute in re.findall(r"anyio\\.(\\w+)", source):
            getattr(anyio, attribute)  # anyio imports on first use
        if re.search(r"(?m)^ +(from \\S+ )?import ", source):
            for function in ast.walk(ast.parse(source)):
                if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
                    for one in ast.walk(function):
                        if isinstance(one, ast.Import | ast.ImportFrom):
                            wanted.add(getattr(one, "module", one.names[0].name))
standard = sys.stdlib_module_names | {"annotationlib"}  # which Python 3.14 adds
print(*(wanted | sys.modules.keys()) - loaded.keys() - standard)
"""


def test_every_late_import_of_a_server_is_loaded_in_advance(shared):
    never_while_serving = {"folkmoot.server.offline.trial", "folkmoot.settings.client_environment"}
    never_while_serving |= {  # a server with custom machines imports these while it starts
        "folkmoot.server.hangs.watch",
        "folkmoot.server.outcomes.check",
        "folkmoot.server.outcomes.recorder",
    }
    assert set(shared.start("-c", LATE_IMPORTS).stdout.read().split()) == never_while_serving


@pytest.mark.parametrize("has_loaded", [True, False])
@pytest.mark.rotating
def test_the_console_works_after_the_installation_is_removed(shared, tmp_path, has_loaded):
    release, marker = tmp_path / "release", tmp_path / "loaded"
    shutil.copytree(ROOT / "folkmoot", release / "folkmoot")
    with (release / "folkmoot/shared/installation.py").open("a") as source:
        source.write(
            f"LOAD_DELAY_S, load = {0 if has_loaded else 3600}, Installation._load\n"
            f"Installation._load = lambda self: (load(self), os.mkdir({str(marker)!r}))\n"
        )
    worker = shared.start("-c", WORKER, PYTHONPATH=str(release))
    assert worker.stdout.readline().startswith(str(release))
    first_server = shared.server_pid
    wait_until(lambda: marker.exists() == has_loaded)
    shutil.rmtree(release)

    console = shared.start("-m", "folkmoot", "console", "--json")
    url = json.loads(console.stdout.readline())["console"]
    with httpx.Client(headers={"X-Folkmoot-Action": "1"}, timeout=30, trust_env=False) as http:
        for path in "", "metrics", "status.json", "page/resources":
            assert http.get(url + path).status_code == 200
    assert (shared.server_pid == first_server) is has_loaded
    worker.communicate("\n", timeout=30)
    assert worker.returncode == 0  # it has kept its lock
