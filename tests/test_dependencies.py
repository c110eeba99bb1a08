"""What a plain installation provides, and what it imports."""

import subprocess
import sys
import tomllib
from pathlib import Path

from tests.lowest_versions import constraints


def test_certificates_and_cron_need_no_extra():
    assert {"cryptography", "cronsim"} <= {line.partition("==")[0] for line in constraints()}


def test_released_extras_still_exist():
    text = (Path(__file__).parents[1] / "pyproject.toml").read_text("utf-8")
    extras = tomllib.loads(text)["project"]["optional-dependencies"]
    assert {"certs", "cron", "encryption", "fast"} <= extras.keys()


def test_cryptography_and_cronsim_are_imported_lazily():
    program = """
import sys, folkmoot.cli.app, folkmoot.api.occurrences, folkmoot.sync
with folkmoot.sync.open("memory://") as cluster, cluster.lock("a"):
    print(sorted({"cryptography", "cronsim"} & sys.modules.keys()))
"""
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "[]\n"
