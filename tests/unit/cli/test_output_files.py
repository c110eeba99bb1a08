"""A command delivers the file that it reports, and never renames over a pipe or a descriptor."""

import os
import sys
import tempfile
from pathlib import Path

import pytest

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="needs named pipes")


@pytest.mark.heavy
@pytest.mark.parametrize("options", ["", "--force", "--force --data ."])
@pytest.mark.parametrize("name", ["-", "pipe", "link-to-pipe", "stdout"])
def test_a_backup_is_saved_only_to_a_regular_file(shell, name, options):
    with open("redirected", "wb") as file:
        os.mkfifo("pipe")
        os.symlink("pipe", "link-to-pipe")
        os.symlink(f"/dev/fd/{file.fileno()}", "stdout")
        before = {one: one.lstat().st_ino for one in Path().iterdir()}
        assert "save it to a file" in shell(f"snapshot save {name} {options}", 2)
    assert {one: one.lstat().st_ino for one in Path().iterdir()} == before


@pytest.mark.parametrize("name", ["./-", "latest"])
def test_a_backup_may_replace_a_link_or_be_named_like_a_dash(shell, name):
    Path("monday").write_text("kept")
    os.symlink("monday", "latest")
    shell(f"snapshot save {name} --force")
    shell(f"snapshot inspect {name}")
    assert Path("monday").read_text() == "kept"


def test_an_export_reaches_the_descriptor_that_its_path_names(shell):
    shell("set stock pears 3 --type text")
    with tempfile.TemporaryFile(dir=".") as file:
        shell(f"export stock -o /dev/fd/{file.fileno()}")
        file.seek(0)
        assert b"pears" in file.read()


@pytest.mark.parametrize(
    ("command", "name"),
    [("keyring rotate keys", "keys"), ("certs init", "certs/ca.crt")],
)
def test_no_key_or_certificate_replaces_a_pipe(shell, command, name):
    os.mkdir("certs")
    os.mkfifo(name)
    assert "not a regular file" in shell(command, 2)
    assert Path(name).is_fifo()
    assert not any(one.is_file() for one in Path().rglob("*"))
