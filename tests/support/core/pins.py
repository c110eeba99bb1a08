"""Finds the modules that apply log entries, and compares their behaviour with golden files.

The files record the modules' message texts and work charges, which must match on all servers.
"""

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
"""`applying` skips the modules that define these names. They do not affect the replicated state, or
other tests check that their formats and settings stay the same.
"""
UNREPLICATED = ("lazy_attrs", "replay_cost")
"""Modules that `applying` skips, because they do not affect the results of log entries."""
RECOVERY = frozenset({"Freeze", "Restore", "encode_findings"})
"""By default, `applying` skips the modules that define these names, because they apply no log
entries. They do supply the method names that are stored in records of state machine faults.
"""


@cache
def _parse(name: str) -> ast.Module:
    return ast.parse(Path(str(import_module(name).__file__)).read_bytes())


def applying(without: frozenset[str] = RECOVERY) -> dict[str, ast.Module]:
    """Return the modules that the multiplexer and the machines import, directly or not.

    Only Folkmoot's own modules count. The search stops at those that `APART`, `UNREPLICATED` or
    `without` exclude.
    """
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
    """Fail unless `found` has the same lines as a golden file, or as `pinned` if that is given.

    With `rewrite`, new lines are saved to the file instead. A missing line always fails.
    """
    before, now = Counter(recorded(file) if pinned is None else pinned), Counter(found)
    gone, new = [f"- {one}" for one in before - now], [f"+ {one}" for one in now - before]
    assert not gone, "\n".join([f"Lines of {GOLDEN / file} no longer hold.", advice, *gone, *new])
    if rewrite:
        (GOLDEN / file).write_bytes("".join(f"{line}\n" for line in found).encode())
    else:
        remedy = "If released entries are unaffected, record them with --rewrite."
        assert not new, "\n".join([f"{GOLDEN / file} lacks lines. {remedy}", advice, *new])
