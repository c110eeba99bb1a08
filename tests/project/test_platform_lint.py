import pytest

from tools.platforms.lint import findings


@pytest.mark.parametrize(
    ("source", "count"),
    [
        ("sys.platform == 'linux'", 1),
        ("from sys import platform", 1),
        ("def late():\n import fcntl", 1),
        ("from resource import getrlimit", 1),
        ("from folkmoot.runtime.system import _windows", 1),
        ("hasattr(os, 'fork')", 1),
        ("open(f'/proc/{pid}')", 1),
        ("os.fsync(file)", 1),
        ("from folkmoot.client import resource; resource.name", 0),
        ("hasattr(stream, 'flush'), '/process'", 0),
    ],
)
def test_platform_dependencies_are_found(source, count):
    assert len(findings(source)) == count
