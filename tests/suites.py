"""A pytest plugin that splits the tests into a quick and a long suite: see suites.toml."""

import re
import tomllib
from collections.abc import Iterable
from pathlib import Path

import pytest

PATTERNS = tomllib.loads(Path(__file__).with_suffix(".toml").read_text("utf-8"))
LONG_MARKERS = {"e2e", "faults", "sim"}
COLLECTED = pytest.StashKey[list[str]]()
"""The node ID of every collected test, including deselected ones."""


def compile_patterns(patterns: Iterable[str]) -> re.Pattern[str]:
    """Return an expression that matches the node IDs at or below any of the patterns."""
    choices = "|".join(re.escape(pattern).replace(r"\*", ".*") for pattern in patterns)
    return re.compile(rf"tests/(?:{choices})(?:$|/|::|\[)")


_QUICK = compile_patterns(PATTERNS["quick"])
_LONG = compile_patterns(PATTERNS["long"])


def suite_of(node_id: str, markers: set[str]) -> str:
    """Return "quick" or "long"."""
    if "slow" in markers:
        return "long"
    if _QUICK.match(node_id):
        return "quick"
    return "long" if markers & LONG_MARKERS or _LONG.match(node_id) else "quick"


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--suite", choices=["quick", "long"], help="run one suite (default: both)")


def is_all_long(path: str) -> bool:
    """Return whether the rules put a whole file or folder, such as "tests/faults", in `long`."""
    samples = (f"tests/{pattern}" for pattern in PATTERNS["quick"])
    return bool(_LONG.match(path)) and not any(sample.startswith(path) for sample in samples)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Spare the quick suite from importing what it would only deselect."""
    if config.getoption("--suite") != "quick" or not collection_path.is_relative_to(
        config.rootpath
    ):
        return None
    return is_all_long(collection_path.relative_to(config.rootpath).as_posix()) or None


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    config.stash[COLLECTED] = [item.nodeid for item in items]
    wanted = config.getoption("--suite")
    if wanted is None:
        return
    selected: list[pytest.Item] = []
    deselected: list[pytest.Item] = []
    for item in items:
        suite = suite_of(item.nodeid, {marker.name for marker in item.iter_markers()})
        (selected if suite == wanted else deselected).append(item)
    config.hook.pytest_deselected(items=deselected)
    items[:] = selected
