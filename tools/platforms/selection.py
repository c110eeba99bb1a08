"""A pytest plugin that skips the tests that do not apply to this system: see selection.toml."""

import re
import sys
import tomllib
from collections.abc import Iterable
from pathlib import Path

import pytest


def compile_patterns(patterns: Iterable[str]) -> re.Pattern[str]:
    """Return an expression that matches the node IDs at or below any of the patterns."""
    choices = "|".join(re.escape(pattern).replace(r"\*", ".*") for pattern in patterns)
    return re.compile(rf"tests/(?:{choices})(?:$|/|::|\[)")


SELECTION = tomllib.loads(Path(__file__).with_suffix(".toml").read_text("utf-8"))
_SYSTEMS = {sys.platform, getattr(sys, "emulated", None)}
_SKIPS = [
    (compile_patterns(rule["tests"]), rule["reason"])
    for rule in SELECTION["skip"]
    if not _SYSTEMS.isdisjoint(rule["on"])
]


def _reason_to_skip(node_id: str) -> str | None:
    return next((reason for tests, reason in _SKIPS if tests.match(node_id)), None)


class _SkippedFile(pytest.File):
    def collect(self):
        pytest.skip(_reason_to_skip(self.nodeid), allow_module_level=True)


@pytest.hookimpl(tryfirst=True)
def pytest_pycollect_makemodule(module_path: Path, parent: pytest.Collector) -> pytest.File | None:
    """Do not import a file that is skipped as a whole: that may fail."""
    if _SKIPS and _reason_to_skip(module_path.relative_to(parent.config.rootpath).as_posix()):
        return _SkippedFile.from_parent(parent, path=module_path)
    return None


def pytest_itemcollected(item: pytest.Item) -> None:
    if reason := _reason_to_skip(item.nodeid):
        item.add_marker(pytest.mark.skip(reason=reason))
