"""A short case of `benchmarks/network`: separate hosts, with TLS, DNS names and default ports."""

import subprocess
import sys

import pytest

from benchmarks.network.hosts import missing
from tests import ROOT


@pytest.mark.timeout(200)
def test_locks_and_leases_survive_a_firewall_that_forgets_all_connections():
    if reason := missing():
        pytest.skip(reason)
    options = "--systems=folkmoot", "--faults=forgotten", "--holders=6", "--settle=1", "--verbose"
    command = [sys.executable, "-m", "benchmarks.network", *options]
    table = subprocess.check_output(command, cwd=ROOT, text=True)
    assert table.endswith("| 0 of 6 | 0 of 20 |\n")
