"""Additions are complete: docs/internals/adding.md says what belongs to each.

Each failure says in a sentence what was forgotten.
"""

from __future__ import annotations

import functools
import re
from pathlib import Path
from typing import Any

import pytest

import folkmoot
from folkmoot.api.cluster import Cluster
from folkmoot.cli.app import COMMANDS
from folkmoot.cli.contents.resources import describe, look_up
from folkmoot.core.state.machine import Machine
from folkmoot.primitives import BUILTIN_MACHINES, proxy_name
from folkmoot.primitives.base.settings_machine import ConfigurableMachine
from tests import ROOT
from tests.support.tables import TABLES

PRIMITIVES = ROOT / "folkmoot" / "primitives"
ONLY_REPLAYED = {
    ("counter_map", "folkmoot_add_expiring"),
    ("rate_limiter", "enqueue"),
    ("schedule", "begin"),
}
"""The commands that only the logs of earlier releases contain."""
each_machine = pytest.mark.parametrize("machine", BUILTIN_MACHINES, ids=lambda one: one.type_name)


def text_of(folder: Path, pattern: str) -> str:
    return "\n".join(path.read_text(encoding="utf-8") for path in sorted(folder.glob(pattern)))


@functools.cache
def names_in_proxies() -> set[str]:
    """Return each `SomeMachine.name` in the sources of the proxies and of the console's actions."""
    paths = [path for path in PRIMITIVES.rglob("*.py") if not path.name.endswith("_machine.py")]
    paths.append(ROOT / "folkmoot/server/admin/actions.py")
    return {
        name for path in paths for name in re.findall(r"\b[A-Z_]\w*\.\w+", path.read_text("utf-8"))
    }


@each_machine
def test_an_operation_is_complete(machine: type[Machine]) -> None:
    kind = machine.type_name
    scripts = re.sub("#.*", "", text_of(ROOT / "tests/data/scripts" / kind, "*.txt"))
    parent = next((one for one in machine.__mro__[1:] if one in BUILTIN_MACHINES), Machine)
    known = {*parent.commands, *parent.queries}  # tried there
    for name in {*machine.commands, *machine.queries} - known:
        owner = next(one for one in machine.__mro__ if name in vars(one)).__name__
        if name in vars(ConfigurableMachine):  # one client function serves all machines
            owner = ConfigurableMachine.__name__
        assert (f"{owner}.{name}" in names_in_proxies()) != ((kind, name) in ONLY_REPLAYED), (
            f"{kind}'s {name!r} must be either sent by a proxy or listed in ONLY_REPLAYED"
        )
        assert re.search(rf"^\S+ (\? )?{name}\b", scripts, re.MULTILINE), (
            f"no golden script in tests/data/scripts/{kind} has {name!r}"
        )


@each_machine
def test_a_primitive_is_complete(machine: type[Machine]) -> None:
    kind = machine.type_name
    for path in (
        f"folkmoot/primitives/{machine.__module__.split('.')[2]}/{kind}.py",
        f"docs/primitives/{kind}.md",
    ):
        assert (ROOT / path).exists(), f"the primitive {kind!r} has no {path}"
    assert TABLES[kind].use, f"tests/support/tables/{kind}.py has no `use`"
    assert hasattr(Cluster, kind), f"Cluster has no method {kind}()"
    proxy = getattr(__import__("folkmoot"), proxy_name(kind))
    page = (ROOT / "docs" / "primitives" / f"{kind}.md").read_text(encoding="utf-8")
    for name in vars(proxy).keys() - {"configuration"}:  # that one is for `Cluster` alone
        if not name.startswith("_") and callable(getattr(proxy, name)):
            assert re.search(rf"\b{name}\b", page), f"docs/primitives/{kind}.md lacks {name}()"
    index = (ROOT / "docs" / "primitives" / "index.md").read_text(encoding="utf-8")
    assert f"({kind}.md)" in index, f"docs/primitives/index.md has no link to {kind}.md"


@pytest.mark.heavy
@each_machine
async def test_operators_see_what_is_in_it(machine: type[Machine]) -> None:
    """As `folkmoot inspect` does, which knows no more than what the directory says."""
    kind = machine.type_name
    async with folkmoot.open("memory://") as cluster:
        config = TABLES[kind].configs[-1]
        needed: dict[str, dict[str, Any]] = {
            "barrier": {"parties": 2},
            "double_barrier": {"parties": 2},
        }
        config = needed.get(kind, config)
        await cluster.client.directory.command("open", "r", kind, 1, config)
        info = await look_up(cluster, "r", 5.0)
        assert info is not None
        assert await describe(cluster, info, 5.0) is not None, f"{kind} has no describe()"


@each_machine
def test_one_that_is_new_is_idle(machine: type[Machine]) -> None:
    """Or it would stay for ever where it was only looked at."""
    for config in TABLES[machine.type_name].configs:
        assert machine(config).idle(), f"{machine.__name__}.idle() is False for a new one"


def test_a_command_is_complete() -> None:
    page = (ROOT / "docs" / "command-line.md").read_text(encoding="utf-8")
    for name in COMMANDS:
        assert re.search(rf"\b{name}\b", page), f"docs/command-line.md lacks `folkmoot {name}`"
