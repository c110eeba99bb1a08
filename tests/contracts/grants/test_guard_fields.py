"""Only guard classes assign a guard's fields, so no form of holding can set half of them."""

import ast
from pathlib import Path

import pytest

import folkmoot

PACKAGE = Path(folkmoot.__file__).parent
USERS = "api", "cli", "gateway", "integrations", "primitives", "sync", "testing"
"""The packages that can reach a guard."""


def assignments(node):
    """Yield the owner and name of each attribute that is assigned or deleted, and the line."""
    for one in ast.walk(node):
        if isinstance(one, ast.Attribute) and not isinstance(one.ctx, ast.Load):
            yield ast.unparse(one.value), one.attr, one.lineno
        elif isinstance(one, ast.Call) and getattr(one.func, "id", "") == "setattr":
            yield ast.unparse(one.args[0]), getattr(one.args[1], "value", ""), one.lineno


def guard_classes(nodes):
    classes = [one for one in nodes if isinstance(one, ast.ClassDef)]
    found = [one for one in classes if one.name == "Guard"]
    for base in found:
        found += [one for one in classes if base.name in map(ast.unparse, one.bases)]
    return found


def violations(sources):
    nodes = {node: name for name, text in sources.items() for node in ast.parse(text).body}
    guards = guard_classes(nodes)
    assert {"Guard", "TaskGuard", "Holder"} <= {one.name for one in guards}
    fields = {field for one in guards for owner, field, _ in assignments(one) if owner == "self"}
    fields |= {
        line.targets[0].id for one in guards for line in one.body if type(line) is ast.Assign
    }
    return [
        f"{name}:{line}: {owner}.{field}"
        for node, name in nodes.items()
        if node not in guards
        for owner, field, line in assignments(node)
        if field == "guards" or (field in fields and owner != "self")
    ]


@pytest.mark.slow
def test_only_guard_classes_assign_the_fields_of_a_guard():
    paths = [path for name in USERS for path in (PACKAGE / name).rglob("*.py")]
    sources = {str(path): path.read_text("utf-8") for path in paths}
    sources["planted"] = "grant._body.role = None\nself.guards += ()\nsetattr(guard, 'runner', 1)"
    assert violations(sources) == [
        "planted:1: grant._body.role",
        "planted:2: self.guards",
        "planted:3: guard.runner",
    ]
