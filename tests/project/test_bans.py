"""What `make verify` forbids for the sake of security is really found."""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests import ROOT
from tools.audit import runtime_dependencies, verdict


def banned(*arguments: str, source: str = "") -> list[Any]:
    """Return what ruff finds against the bans, with the project's own configuration."""
    command = [sys.executable, "-m", "ruff", "check", "--output-format=json", *arguments]
    done = subprocess.run(command, input=source, capture_output=True, text=True, cwd=ROOT)
    return [one for one in json.loads(done.stdout) if one["code"] in ("TID251", "S102", "S307")]


@pytest.mark.heavy
@pytest.mark.parametrize(
    "source",
    [
        "import pickle",
        "from marshal import loads",
        "eval(input())",
        "exec(input())",
        "import yaml; yaml.load(input())",
        "import ssl; ssl._create_unverified_context()",
        "import ssl; ssl.create_default_context()",
        "from ssl import SSLContext",
        "import ssl as other; mode = other.CERT_NONE",
        "from anyio.streams.tls import TLSStream",
        "import sys; sys._current_frames()",
    ],
)
def test_the_ban_bites(source: str) -> None:
    assert banned("--stdin-filename=folkmoot/transport/new.py", source=source)


def test_the_package_has_three_exceptions_besides_clocks() -> None:
    found = {
        (Path(one["filename"]).name, one["message"].split("`")[1])
        for one in banned("--ignore-noqa", "folkmoot")
        if "wall clock" not in one["message"]
    }
    assert found == {
        ("credentials.py", "ssl.SSLContext"),
        ("stacks.py", "sys._current_frames"),
        ("yaml.py", "yaml"),
    }


def test_the_audit_covers_what_users_install() -> None:
    names = {one.partition("==")[0] for one in runtime_dependencies()}
    assert {"anyio", "idna", "cryptography"} <= names
    assert "pytest" not in names


def test_the_audit_fails_on_a_finding_and_never_skips_in_silence() -> None:
    flawed = {"name": "a", "version": "1", "vulns": [{"id": "CVE-1", "fix_versions": ["2"]}]}
    unknown = {"name": "b", "skip_reason": "not found"}
    both = json.dumps({"dependencies": [flawed, unknown]})
    assert verdict(both, "") == (1, "a 1 has CVE-1; fixed in 2")
    assert verdict("", "No module named pip_audit")[0] == 1
    for status, text in [
        verdict(json.dumps({"dependencies": [unknown]}), "No known vulnerabilities found"),
        verdict("", "requests.exceptions.ConnectionError"),
    ]:
        assert (status, text[:7]) == (0, "SKIPPED")
