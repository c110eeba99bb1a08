"""`data_layout.py` names every file that a data directory can contain."""

import ast
import re
from pathlib import Path

import pytest

import folkmoot.sync
from folkmoot.cli.app import run
from folkmoot.runtime import data_layout

CONSTANTS = {name: value for name, value in vars(data_layout).items() if name.isupper()}
PATTERNS = [value for name, value in CONSTANTS.items() if name.endswith("_PATTERN")]


def unknown_files(root):
    def is_known(name):
        folder, _, base = name.partition("/")
        if name in CONSTANTS.values() or folder == data_layout.SHARED_DIR:
            return True
        if not base:
            return name.startswith(data_layout.TAIL_MARKER_PREFIX)
        return any(re.fullmatch(pattern, base) for pattern in PATTERNS)

    names = (path.relative_to(root).as_posix() for path in root.rglob("*"))
    return sorted(name for name in names if not is_known(name))


@pytest.mark.slow
def test_a_used_directory_has_only_files_that_the_layout_names(tmp_path):
    root = tmp_path / "data"
    url = f"shared://{root}"
    with folkmoot.sync.open(url) as cluster:
        for number in range(3):
            with cluster.lock("lock"):
                cluster.map("map").set(str(number), number, ttl=60)
            assert run(["--url", url, "snapshot", "save", str(tmp_path / str(number))]) == 0
            assert unknown_files(root) == []
    assert data_layout.is_data_directory(root)
    assert any((root / data_layout.SNAPSHOT_DIR).iterdir())
    assert any((root / data_layout.RESCUE_DIR).iterdir())
    strays = ["log/stray", "stray"]
    for name in strays:
        (root / name).touch()
    assert unknown_files(root) == strays


def test_the_layout_imports_nothing_from_the_package():
    nodes = ast.walk(ast.parse(Path(data_layout.__file__).read_text()))
    imports = [ast.unparse(one) for one in nodes if isinstance(one, ast.Import | ast.ImportFrom)]
    assert [line for line in imports if "folkmoot" in line] == []
