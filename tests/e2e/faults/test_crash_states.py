"""Power cuts, rebuilt from the system calls of a real `shared://` server."""

import logging
import shutil
import subprocess
import sys
from random import Random

import pytest

import folkmoot.sync
from tests.support.storage.traced_disk import STRACE, TracedDisk

PROGRAM = """
import os, sys, folkmoot.sync
from folkmoot.cli import app
root, backup = sys.argv[1:]
url, config = f"shared://{root}/data", folkmoot.ClientConfig(session_timeout_s=60)
acknowledged = os.open(f"{root}/acknowledged", os.O_WRONLY | os.O_CREAT)
for numbers in (1, 2), (3,):
    with folkmoot.sync.open(url, config=config) as cluster:
        for number in numbers:
            cluster.map("stock").set(str(number), "x" * 1500)
            for _ in range(4):
                with cluster.lock("held") as held:
                    os.pwrite(acknowledged, f"{number} {held.token}".encode(), 0)
            if number == 1:  # a backup makes the server compact
                assert not app.run(["--url", url, "--timeout", "60", "snapshot", "save", backup])
"""
CONFIG = folkmoot.ClientConfig(session_timeout_s=60)


@pytest.mark.timeout(240)
def test_no_power_cut_loses_a_write_or_repeats_a_token(tmp_path, caplog):
    root, trace, copy = tmp_path / "root", tmp_path / "trace", tmp_path / "copy"
    if not shutil.which("strace") or subprocess.run(["strace", "-o", trace, "true"]).returncode:
        pytest.skip("needs strace, and the right to trace a process")
    root.mkdir()
    program = [sys.executable, "-c", PROGRAM, root, tmp_path / "backup"]
    subprocess.run([*STRACE, "-o", trace, *program], check=True)
    disk, rng, checked = TracedDisk(root), Random(1), set()
    for cut in disk.replay(trace):
        if not (acknowledged := disk.find(root / "acknowledged").cached):
            continue
        keys, token = map(int, acknowledged.split())
        for survives in (lambda: False), (lambda: rng.random() < 0.5):
            disk.top.write_out(copy, survives)
            with folkmoot.sync.open(copy / "data", config=CONFIG) as cluster:
                assert cluster.map("stock").size() >= keys, cut
                with cluster.lock("other") as held:
                    assert held.token > token, cut
            assert not [one for one in caplog.records if one.levelno >= logging.ERROR], cut
            shutil.rmtree(copy)
        checked.add(keys)
    assert checked == {1, 2, 3}
    for pattern in "MANIFEST", "hard_state", "applied", "log/*", "prefix/*":
        real = {path: path.read_bytes() for path in (root / "data").glob(pattern)}
        assert real, pattern
        assert all(disk.find(path).cached == data for path, data in real.items()), pattern
