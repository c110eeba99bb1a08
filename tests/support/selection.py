"""A pytest plugin that decides which tests a suite runs. tests/README.md states the rules."""

import inspect
import re
import zlib
from collections import Counter, defaultdict
from collections.abc import Generator, Iterable
from pathlib import Path

import pytest

from tests.support.sampling import is_thorough
from tools.quarter import quarter_of

QUICK = ("unit", "contracts", "project")
ROTATING = ("search", "testbeds")
_SLOW_MODULE = re.compile(r"^pytestmark = (\[[^]]*)?pytest\.mark\.slow\b", re.MULTILINE)


def folder_of(node_id: str) -> str:
    return node_id.removeprefix("tests/").partition("/")[0]


def is_quick(item: pytest.Item) -> bool:
    """Return whether a case is in the quick suite when that runs `--with-heavy`."""
    return folder_of(item.nodeid) in QUICK and not item.get_closest_marker("slow")


def rotates(item: pytest.Item) -> bool:
    if is_quick(item) or item.get_closest_marker("every_run"):
        return False
    return folder_of(item.nodeid) in ROTATING or bool(item.get_closest_marker("rotating"))


def _tables(items: Iterable[pytest.Item]) -> dict[str, list[pytest.Item]]:
    tables = defaultdict(list)
    for item in sorted(items, key=lambda item: item.nodeid):
        tables[item.nodeid.partition("[")[0]].append(item)
    return tables


def heavy_cases(items: Iterable[pytest.Item]) -> set[pytest.Item]:
    """Return the cases that the mark `heavy` moves to the long suite.

    A quarter of each table stays, up to three cases. A hash chooses them, because the first few
    would have most of their parameters in common.
    """
    moved = set()
    for cases in _tables(item for item in items if item.get_closest_marker("heavy")).values():
        cases.sort(key=lambda case: zlib.crc32(case.name.encode()))
        moved.update(cases[min((len(cases) + 2) // 4, 3) :])
    return moved


def quarters(items: Iterable[pytest.Item]) -> dict[pytest.Item, int]:
    """Divide the rotating test cases into four shards, of which the long suite normally runs one.

    Each function's cases are divided evenly, and independently of other functions. A case goes to
    the shard in which its parameter values are rarest, because every fourth case of a cross product
    would often have the same value.
    """
    assigned = {}
    for name, cases in _tables(filter(rotates, items)).items():
        first, free, uses = zlib.crc32(name.encode()), [], Counter()
        for case in cases:
            free = free or [(first + step) % 4 + 1 for step in range(4)]
            values = [*map(repr, case.callspec.params.items())] if len(cases) > 1 else []
            repeats = [sum(uses[quarter, value] for value in values) for quarter in free]
            assigned[case] = free.pop(repeats.index(min(repeats)))
            uses.update((assigned[case], value) for value in values)
    return assigned


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--suite", choices=["quick", "long"], help="the suite to run unless a path is named"
    )
    parser.addoption(
        "--with-heavy", action="store_true", help="keep all `heavy` cases in the quick suite"
    )
    parser.addoption("--without-slow", action="store_true", help="omit the tests marked `slow`")
    parser.addoption(
        "--shard",
        choices=["1", "2", "3", "4", "all", "auto"],
        help="the quarter of the rotating cases to run (default: auto in the long suite, else all)",
    )


def pytest_configure(config: pytest.Config) -> None:
    option = config.option
    if option.file_or_dir:
        option.suite = None
    option.shard = option.shard or ("auto" if option.suite == "long" else "all")
    if option.shard == "auto":
        option.shard = "all" if is_thorough() else str(quarter_of())


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Skip files that the suite excludes, because their dependencies may not be installed."""
    only_quick = config.option.suite == "quick"
    if (only_quick or config.option.without_slow) and collection_path.suffix == ".py":
        return bool(_SLOW_MODULE.search(collection_path.read_text("utf-8"))) or None
    if only_quick and collection_path.parent == config.rootpath / "tests":
        return collection_path.name not in QUICK or None
    return None


@pytest.hookimpl(wrapper=True)
def pytest_pycollect_makeitem(collector: pytest.Module | pytest.Class, name: str, obj: object):
    """Mark every async test `anyio`.

    `anyio_mode = "auto"` would also apply to examples/, and sets no mark for `-m` to select by.
    """
    if collector.istestfunction(obj, name) and inspect.iscoroutinefunction(obj):
        pytest.mark.anyio(obj)
    return (yield)


def _shares_compilation(config: pytest.Config) -> bool:
    return config.option.suite == "quick" and hasattr(config, "workerinput")


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(
    collector: pytest.Collector,
) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    """In the quick suite, let the second xdist worker import the test files in reverse order.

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
    suite, shard = config.option.suite, config.option.shard
    quick = set(filter(is_quick, items))
    if not config.option.with_heavy:
        quick -= heavy_cases(quick)
    omitted = {item for item in items if suite and (item in quick) != (suite == "quick")}
    if config.option.without_slow:
        omitted |= {item for item in items if item.get_closest_marker("slow")}
    for item, quarter in quarters(items).items():
        item.add_marker("in_rotation")
        if shard not in ("all", str(quarter)):
            omitted.add(item)
    config.hook.pytest_deselected(items=list(omitted))
    items[:] = [item for item in items if item not in omitted]


def pytest_terminal_summary(terminalreporter, config: pytest.Config) -> None:
    if config.option.suite == "quick":
        terminalreporter.line("This was the quick suite. `make test-long` runs the other tests.")
    elif (shard := config.option.shard) != "all":
        terminalreporter.line(f"Rotating cases: quarter {shard} of 4. SHARD=all runs them all.")
