"""A pytest plugin that runs a sample of the long suite's expensive tables: see samples.toml."""

import os
from collections import defaultdict

import pytest

from tests.support.sampling import SAMPLED, VARIABLE
from tests.support.selection import compile_patterns

OMITTED = pytest.StashKey[int]()


def each_value(cases):
    """Return the positions of a few cases that include every value of every parameter."""
    values = [{(name, repr(value)) for name, value in case.items()} for case in cases]
    missing, uses, chosen = set().union(*values), defaultdict(int), []

    def merit(position):
        """Prefer new values, and then those that the sample has least often."""
        return len(values[position] & missing), -sum(uses[one] for one in values[position])

    while missing:
        chosen.append(max(range(len(cases)), key=merit))
        for one in values[chosen[-1]]:
            missing.discard(one)
            uses[one] += 1
    return chosen


def every_fourth(cases):
    return range(0, len(cases), 4)


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config, items):
    if config.getoption("--suite") != "long" or os.environ.get(VARIABLE) == "1":
        return
    omitted = set()
    for choose in each_value, every_fourth:
        pattern, tables = compile_patterns(SAMPLED[choose.__name__]), defaultdict(list)
        for item in items:
            if hasattr(item, "callspec") and pattern.match(item.nodeid):
                tables[item.parent, item.originalname].append(item)
        for table in tables.values():
            chosen = choose([item.callspec.params for item in table])
            omitted |= set(table) - {table[position] for position in chosen}
    config.hook.pytest_deselected(items=list(omitted))
    items[:] = [item for item in items if item not in omitted]
    config.stash[OMITTED] = getattr(config, "workeroutput", {})["omitted"] = len(omitted)


@pytest.hookimpl(optionalhook=True)
def pytest_testnodedown(node):
    node.config.stash[OMITTED] = getattr(node, "workeroutput", {}).get("omitted", 0)


def pytest_terminal_summary(terminalreporter, config):
    if count := config.stash.get(OMITTED, 0):
        terminalreporter.line(f"{count} cases of sampled tables were omitted: THOROUGH=1 runs them")
