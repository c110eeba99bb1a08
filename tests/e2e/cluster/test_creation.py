"""A server that knows of no other begins a cluster only when it is told to."""

import subprocess

import pytest

import folkmoot.sync
from folkmoot.cli.local.processes import free_ports
from tests.support.cli.secure import PROGRAM


@pytest.fixture(params=["--address=", "--member=1="])
def command(tmp_path, request):
    address = "127.0.0.1:{},127.0.0.1:{}".format(*free_ports(2))
    return [*PROGRAM, "server", "--data-dir", str(tmp_path / "data"), request.param + address]


def run(*words):
    done = subprocess.run(words, capture_output=True, text=True, timeout=60)
    return done.returncode, " ".join(done.stderr.split())


@pytest.mark.parametrize("options", [[], ["--check"]])
def test_an_empty_directory_is_refused(command, options, tmp_path):
    code, error = run(*command, *options)
    assert (code, "once with --create" in error) == (73, True)
    assert not (tmp_path / "data").exists()


def test_create_works_once_and_exits(command):
    assert run(*command, "--create")[0] == 0
    code, error = run(*command, "--create")
    assert (code, "already holds a cluster" in error) == (73, True)
    with subprocess.Popen(command) as server:
        try:
            with folkmoot.sync.open(f"folkmoot://{command[-1].partition(',')[2]}") as cluster:
                assert cluster.counter("visits").add(timeout=60) == 1
        finally:
            server.terminate()


def test_create_excludes_join(command):
    code, error = run(*command, "--create", "--join", command[-1].partition(",")[2])
    assert (code, "--create is for a server" in error) == (2, True)
