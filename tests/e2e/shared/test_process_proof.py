"""The file locks that prove that a process is running."""

import os
import shutil
import subprocess
import sys

import pytest

from folkmoot.runtime.system import mapped_proof, volumes
from folkmoot.runtime.system.process_proof import PROOF_FILE, ProcessProof, ProofReader
from tests.support.polling import wait_until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")

MINE, OTHER = b"a" * 32, b"b" * 32
PROVER = """
import ctypes, os, sys
from folkmoot.runtime.system.process_proof import ProcessProof
proof = ProcessProof(sys.argv[1], b"a" * 32)
exec(sys.argv[2])
print("ready", flush=True)
sys.stdin.read()
"""


@pytest.fixture
def root(tmp_path):
    (tmp_path / "data/.shared").mkdir(parents=True)
    return tmp_path / "data"


@pytest.fixture
def proof(root):
    proof = ProcessProof(str(root), MINE)
    yield proof
    proof.release()


def running(root):
    return ProofReader(root).running([MINE, OTHER])


def test_a_proof_survives_code_that_opens_and_closes_its_file(root, proof):
    copy = shutil.copytree(root, root.with_name("copy"))
    assert running(root) == {MINE}
    assert running(copy) == set()
    proof.release()
    assert running(root) == set()


def test_a_proof_survives_the_deletion_and_replacement_of_its_file(root, proof):
    (root / PROOF_FILE).unlink()
    assert running(root) == {MINE}
    other = ProcessProof(str(root), OTHER)
    assert running(root) == {MINE, OTHER}
    other.release()
    proof.release()
    assert running(root) == set()


def test_a_proof_keeps_a_descriptor_where_a_mapping_keeps_no_lock(root, monkeypatch):
    monkeypatch.setattr(mapped_proof, "_pin", lambda file: None)
    proof = ProcessProof(str(root), MINE)
    assert running(root) == {MINE}
    with open(os.dup(proof._file)):  # as a fork made by C code would have
        proof.release()
        assert running(root) == set()


def test_a_reader_draws_no_conclusion_from_another_directory(root, proof):
    reader = ProofReader(root)
    root.rename(root.with_name("moved"))
    assert reader.running([MINE]) is None
    root.mkdir()
    assert reader.running([MINE]) is None


@pytest.mark.slow
@pytest.mark.parametrize(
    "action",
    [
        "os.closerange(3, 1024)",
        "os.fork() or (proof.release(), os.read(0, 1), os._exit(0))",
        "ctypes.PyDLL(None).fork() or (os.read(0, 1), os._exit(0))",  # no fork hooks, as in uWSGI
    ],
)
def test_a_proof_lasts_exactly_as_long_as_its_process(root, action):
    if volumes.file_system(root) == "overlay" and not action.startswith("os.fork"):
        pytest.skip("on overlayfs, a descriptor holds the proof: see docs/shared.md")
    command = [sys.executable, "-c", PROVER, root, action]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        assert child.stdout.readline() == b"ready\n"
        assert running(root) == {MINE}
        child.kill()
        wait_until(lambda: running(root) == set(), 5)
