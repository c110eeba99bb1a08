"""What a plain installation provides, and what it imports."""

import re
import subprocess
import sys
import tomllib

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tools.install import CONSTRAINTS
from tools.lowest_versions import constraints
from tools.pythons import of_quarter, supported

PYPROJECT = tomllib.loads(CONSTRAINTS.with_name("pyproject.toml").read_text("utf-8"))
EXTRAS = PYPROJECT["project"]["optional-dependencies"]


def test_certificates_and_cron_need_no_extra():
    assert {"cryptography", "cronsim"} <= {line.partition("==")[0] for line in constraints()}


def test_every_requirement_is_pinned_to_a_plain_version():
    pins = {}
    for line in CONSTRAINTS.read_text("utf-8").splitlines():
        pin = re.fullmatch(r"([\w-]+)==([\w.]+)( ; [^/]+)?", line)
        assert pin, line
        pins.setdefault(pin[1], []).append(pin[2])  # the pin may depend on the Python version
    for lines in PYPROJECT["project"]["dependencies"], *EXTRAS.values():
        for wanted in map(Requirement, lines):
            matching = wanted.specifier.filter(pins.get(canonicalize_name(wanted.name), []))
            assert any(matching), f"{wanted} is not pinned: run `make constraints`"


def test_the_dev_extra_includes_the_test_group():
    group = {Requirement(line).name for line in PYPROJECT["dependency-groups"]["test"]}
    assert group <= {Requirement(line).name for line in EXTRAS["dev"]}


def test_cryptography_is_imported_lazily():
    program = """
import sys, folkmoot.cli.app, folkmoot.sync
with folkmoot.sync.open("memory://") as cluster, cluster.lock("a"):
    print(sorted({"cryptography"} & sys.modules.keys()))
"""
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "[]\n"


@pytest.mark.parametrize("current", supported())
def test_each_quarter_of_ci_runs_one_of_the_other_pythons(current):
    chosen = [of_quarter(quarter, current) for quarter in (1, 2, 3, 4)]
    assert chosen == [[one] for one in supported() if one != current]
