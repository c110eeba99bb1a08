"""Only `core/budget/` calculates with free space. Other modules may pass it on or display it."""

import ast
import re

import pytest

from tests import ROOT

PACKAGE = ROOT / "folkmoot"
QUANTITY = re.compile(r"(free|spare|reserve|log_room)_bytes$|free_memory$|^reserve_beside$")
MEASURES = re.compile(r"free_bytes|free_memory|disk_usage|statvfs")
EXEMPT = ("core/budget/", "core/config.py")
"""The configuration validates the reserve and derives two public sizes. It sees no measurement."""


def is_quantity(node, aliases):
    match node:
        case ast.Name(id=name) | ast.Attribute(attr=name):
            return name in aliases or bool(QUANTITY.search(name))
        case ast.Subscript(slice=ast.Constant(value=str(key))):
            return bool(QUANTITY.search(key))
        case ast.Call(func=ast.Attribute(attr="get"), args=[ast.Constant(value=str(key)), *_]):
            return bool(QUANTITY.search(key))
        case ast.Call(func=ast.Name(id="min" | "max"), args=parts) | ast.BoolOp(values=parts):
            return any(is_quantity(part, aliases) for part in parts)
        case ast.Call(func=function):
            return is_quantity(function, aliases)
    return False


def operands(node):
    match node:
        case ast.BinOp():
            return [node.left, node.right]
        case ast.AugAssign():
            return [node.target, node.value]
        case ast.Compare(ops=[ast.Lt() | ast.LtE() | ast.Gt() | ast.GtE(), *_]):
            return [node.left, *node.comparators]
        case ast.Call(func=ast.Name(id="min")):
            return node.args
    return []


def calculations(source):
    nodes = list(ast.walk(ast.parse(source)))
    aliases = {"free"} if MEASURES.search(source) else set()
    for node in nodes:
        if isinstance(node, ast.Assign) and is_quantity(node.value, aliases):
            aliases |= {one.id for one in node.targets if isinstance(one, ast.Name)}
    return [node for node in nodes if any(is_quantity(one, aliases) for one in operands(node))]


@pytest.mark.heavy
def test_only_the_budgets_calculate_with_free_space():
    found = [
        f"{name}:{node.lineno}: {ast.unparse(node)}"
        for path in PACKAGE.rglob("*.py")
        if not (name := path.relative_to(PACKAGE).as_posix()).startswith(EXEMPT)
        if re.search("free|spare_|reserve_|log_room", source := path.read_text(encoding="utf-8"))
        for node in calculations(source)
    ]
    assert not found, "move these rules into folkmoot/core/budget/"


@pytest.mark.parametrize(
    "source",
    [
        "store.free_bytes() - 2 * kept",
        "status['memory_free_bytes'] < 100",
        "left = space.spare_bytes; left -= 1",
        "min(limit, self._free_memory() or 0)",
        "shutil.disk_usage(path).free // 4",
        "size >= config.log_room_bytes",
    ],
)
def test_a_calculation_is_detected(source):
    assert calculations(source)
