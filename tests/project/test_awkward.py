"""The check that a run of the tests leaves nothing behind."""

import os
import subprocess
import sys

from tools import awkward


def test_a_process_and_large_files_are_reported(tmp_path, monkeypatch):
    monkeypatch.setattr(awkward, "EXIT_S", 0)
    command, environment = [sys.executable, "-uc", "print(); input()"], {"TMPDIR": str(tmp_path)}
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(command, env=os.environ | environment, **pipes) as child:
        child.stdout.readline()
        [found] = awkward.leftovers(tmp_path)
        assert found.startswith(f"process {child.pid},")
        child.communicate(b"\n")
    assert awkward.leftovers(tmp_path) == []
    with (tmp_path / "segment").open("wb") as file:
        file.truncate(50_000_000)
    assert awkward.leftovers(tmp_path) == ["50 MB of temporary files"]
