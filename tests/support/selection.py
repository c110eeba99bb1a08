"""A pytest plugin that splits the tests into a quick and a long suite: see suites.toml."""

import re
import tomllib
from collections.abc import Generator, Iterable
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
_SLOW_MODULE = re.compile(r"^pytestmark = .*\bpytest\.mark\.slow\b", re.MULTILINE)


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
    """Return whether the rules put a whole file or folder, such as "tests/e2e/faults", in `long`."""
    samples = (f"tests/{pattern}" for pattern in PATTERNS["quick"])
    return bool(_LONG.match(path)) and not any(sample.startswith(path) for sample in samples)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Spare the quick suite from importing what it would only deselect."""
    if config.getoption("--suite") != "quick" or not collection_path.is_relative_to(
        config.rootpath
    ):
        return None
    if collection_path.suffix == ".py" and _SLOW_MODULE.search(collection_path.read_text("utf-8")):
        return True
    return is_all_long(collection_path.relative_to(config.rootpath).as_posix()) or None


def _shares_compilation(config: pytest.Config) -> bool:
    return config.getoption("--suite") == "quick" and hasattr(config, "workerinput")


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(
    collector: pytest.Collector,
) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    """Let the second worker import the files in reverse order.

    In a fresh clone, collection is mostly compilation. This way, each worker compiles half of the
    files, and finds the others in the cache.
    """
    report = yield
    config = collector.config
    is_second = _shares_compilation(config) and config.workerinput["workerid"] == "gw1"
    if is_second and isinstance(collector, pytest.Directory):
        report.result.reverse()
    return report


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if _shares_compilation(config):
        items.sort(key=lambda item: item.path.parts)  # all workers must report the same order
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
