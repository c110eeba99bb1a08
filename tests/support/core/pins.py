"""Finds the source that applies log entries, and compares facts about it with golden files."""

from __future__ import annotations

import ast
from collections import Counter
from collections.abc import Iterable
from functools import cache
from importlib import import_module
from inspect import ismodule
from pathlib import Path

from folkmoot.core.state.multiplexer import Multiplexer
from folkmoot.primitives import BUILTIN_MACHINES
from tests import ROOT

GOLDEN = ROOT / "tests/data/golden"
APART = {"Batch", "FrameReader", "Journal", "LimitsConfig", "MemberTypes", "admitted"}
"""Modules that define these are not replicated, or have formats and settings pinned elsewhere."""
UNREPLICATED = ("lazy_attrs", "loggers", "replay_cost")
"""Modules on which only speed and logging depend."""
RECOVERY = frozenset({"Freeze", "Restore", "encode_findings"})
"""Modules that define these apply no entries, but name the calls in stored faults."""


@cache
def _parse(name: str) -> ast.Module:
    return ast.parse(Path(str(import_module(name).__file__)).read_bytes())


def applying(without: frozenset[str] = RECOVERY) -> dict[str, ast.Module]:
    """Return the modules that the multiplexer and the machines import, directly or not."""
    found: dict[str, ast.Module] = {}
    waiting = [kind.__module__ for kind in (Multiplexer, *BUILTIN_MACHINES)]
    while waiting:
        name = waiting.pop()
        if name in found or name.endswith(UNREPLICATED) or not name.startswith("folkmoot."):
            continue
        tree = _parse(name)
        if {getattr(node, "name", "") for node in tree.body} & (APART | without):
            continue
        found[name] = tree
        # The resource table imports its server-side parts in its constructor.
        for node in ast.walk(tree) if name.endswith(".resources.table") else tree.body:
            if isinstance(node, ast.ImportFrom):
                source = import_module(str(node.module))
                imported = [source, *(getattr(source, one.name) for one in node.names)]
                waiting += [one.__name__ for one in imported if ismodule(one)]
    return found


def recorded(file: str) -> list[str]:
    """Return the lines of a golden file."""
    return (GOLDEN / file).read_text(encoding="utf-8").splitlines()


def check(
    file: str, found: list[str], advice: str, *, rewrite: bool, pinned: Iterable[str] | None = None
) -> None:
    """Fail if a line is missing or new. `rewrite` records new lines, but never drops one."""
    before, now = Counter(recorded(file) if pinned is None else pinned), Counter(found)
    gone, new = [f"- {one}" for one in before - now], [f"+ {one}" for one in now - before]
    assert not gone, "\n".join([f"Lines of {GOLDEN / file} no longer hold.", advice, *gone, *new])
    if rewrite:
        (GOLDEN / file).write_bytes("".join(f"{line}\n" for line in found).encode())
    else:
        remedy = "If released entries are unaffected, record them with --rewrite."
        assert not new, "\n".join([f"{GOLDEN / file} lacks lines. {remedy}", advice, *new])
