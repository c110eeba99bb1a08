import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from folkmoot.settings import certificates
from tests.e2e.deploy.hosts import ISOLATED, Network


@pytest.fixture
def network(tmp_path: Path) -> Iterator[Network]:
    if not (shutil.which("curl") and shutil.which("unshare")):
        pytest.skip("needs curl and unshare")
    if subprocess.run([*ISOLATED, "true"]).returncode:
        pytest.skip("needs user namespaces")
    certificates.make_authority(tmp_path / "certs", "default")
    with ExitStack() as exits:
        found = Network(tmp_path, exits)
        yield found
    for host in found.hosts:
        print(f"--- {host.name}\n{host.log}")
