"""Commands refuse a huge value, key or certificate without reading all of it."""

import sys

import pytest

from folkmoot.cli.common.data_options import VALUE_MIB_MAX
from folkmoot.core import config
from tests.support.cli.runner import cli


@pytest.mark.heavy
@pytest.mark.parametrize(
    "line",
    [
        *("set m k -", "add s -", "pub t -", "queue put q -"),
        *("keyring show ca.crt", "certs show ca.crt", "certs issue client a --dir ."),
        "ls",
    ],
)
def test_huge_input_is_refused(line, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("FOLKMOOT_TLS_DIRECTORY", ".")
    size_bytes = 2 * VALUE_MIB_MAX << 20
    with open("ca.crt", "w+") as file:
        file.truncate(size_bytes)
        monkeypatch.setattr(sys, "stdin", file)
        done = cli(line, None)
        assert file.buffer.tell() < size_bytes
    assert done.code
    assert "is over" in done.err


def test_the_bound_on_values_is_above_what_any_cluster_accepts():
    assert VALUE_MIB_MAX << 20 >= 4 * config._TRAVELS
