"""Which small mistakes are made in a source file, and how one is put into a running process."""

from __future__ import annotations

import ast
import copy
import hashlib
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import CodeType
from typing import Any

import attrs

_PAIRS = [
    *((ast.Lt, ast.LtE), (ast.Gt, ast.GtE), (ast.Eq, ast.NotEq), (ast.Is, ast.IsNot)),
    *((ast.In, ast.NotIn), (ast.And, ast.Or), (ast.Add, ast.Sub), (ast.Mult, ast.Div)),
    *((ast.BitAnd, ast.BitOr), (ast.LShift, ast.RShift), ("min", "max"), ("any", "all")),
]
_SWAPS: dict[Any, Any] = {ast.FloorDiv: ast.Mult, **dict(_PAIRS), **{b: a for a, b in _PAIRS}}
_NOT_ENTERED = (ast.Assert, ast.Raise, ast.JoinedStr, ast.arguments)
"""Assertions are checks themselves, and the wording of a message is no logic."""


@attrs.frozen
class Mutant:
    """One function with one change."""

    name: str
    """File, function and change. It has no line number, so it outlasts edits elsewhere."""
    path: Path
    module: ast.Module
    function: str
    source_hash: str
    """Of the function: results for another version of it are void."""
    statement: ast.stmt
    """A test that does not run this cannot notice the change."""
    original: Any
    replacement: ast.AST

    @property
    def lines(self) -> range:
        """From the beginning of the statement to the end of what is changed."""
        return range(self.statement.lineno, self.original.end_lineno + 1)

    def compile(self) -> list[CodeType]:
        """Return the changed function's code; a property with a setter has two."""
        with _replaced(self.module, self.original, self.replacement):
            module = compile(self.module, self.path, "exec", dont_inherit=True)
        return [code for code in _nested_code(module) if code.co_qualname == self.function]


def digest(text: str) -> str:
    """Return a short hash, by which a change is noticed."""
    return hashlib.sha256(text.encode()).hexdigest()[:10]


def mutants_of(path: Path) -> Iterator[Mutant]:
    """Yield the mutants of all functions and methods of a file."""
    module, seen = ast.parse(path.read_text(encoding="utf-8")), Counter[str]()
    for function, definition in _functions(module):
        source_hash = digest(ast.unparse(definition))
        for statement, node in (pair for one in definition.body for pair in _nodes(one, one)):
            for replacement in _replacements(node):
                ast.fix_missing_locations(ast.copy_location(replacement, node))
                name = f"{path.stem}.{function}: {_describe(statement, node, replacement)}"
                seen[name] += 1
                name += f" #{seen[name]}" if seen[name] > 1 else ""
                yield Mutant(
                    name, path, module, function, source_hash, statement, node, replacement
                )


def _functions(
    scope: ast.Module | ast.ClassDef, prefix: str = ""
) -> Iterator[tuple[str, ast.FunctionDef]]:
    for node in scope.body:
        if isinstance(node, ast.ClassDef):
            yield from _functions(node, f"{prefix}{node.name}.")
        elif isinstance(node, ast.FunctionDef):
            yield prefix + node.name, node


def _nodes(node: ast.AST, statement: ast.stmt) -> Iterator[tuple[ast.stmt, ast.AST]]:
    """Yield each node that may be changed, with the innermost statement around it."""
    statement = node if isinstance(node, ast.stmt) else statement
    yield statement, node
    if not isinstance(node, _NOT_ENTERED):
        annotations = getattr(node, "annotation", None), getattr(node, "returns", None)
        for child in ast.iter_child_nodes(node):
            if child not in annotations:
                yield from _nodes(child, statement)


def _replacements(node: ast.AST) -> Iterator[ast.AST]:
    match node:
        case ast.Compare(ops=ops):
            for at, op in enumerate(ops):
                yield _with(node, ops=[*ops[:at], _SWAPS[type(op)](), *ops[at + 1 :]])
        case ast.BinOp(op=op) | ast.BoolOp(op=op) if type(op) in _SWAPS:
            yield _with(node, op=_SWAPS[type(op)]())
        case ast.UnaryOp(op=ast.Not() | ast.USub(), operand=operand):
            yield _with(operand)
        case ast.Name(id=name) if name in _SWAPS:
            yield _with(node, id=_SWAPS[name])
        case ast.Constant(value=bool(value)):
            yield ast.Constant(not value)
        case ast.Constant(value=int(number) | float(number)):
            yield ast.Constant(number + 1)
        case ast.Expr(value=ast.Call()) | ast.AugAssign() | ast.Delete() | ast.Raise():
            yield ast.Pass()
        case ast.Return(value=None) | ast.Break() | ast.Continue():
            yield ast.Pass()
        case ast.Assign(targets=[ast.Attribute() | ast.Subscript(), *_]):
            yield ast.Pass()


def _with(node: ast.AST, **fields: object) -> ast.AST:
    changed = copy.copy(node)
    vars(changed).update(fields)
    return changed


def _describe(statement: ast.stmt, node: ast.AST, replacement: ast.AST) -> str:
    """Show the change like a diff of words: `if index [< -> <=] last_index:`."""
    before = ast.unparse(statement).splitlines()[0]
    if node is statement:
        return f"without {before[:60].rstrip()}"
    with _replaced(statement, node, replacement):
        old, new = before.split(), ast.unparse(statement).splitlines()[0].split()
    head, tail = [], []
    while old and old[:1] == new[:1]:
        head.append(old.pop(0))
        del new[0]
    while old and old[-1:] == new[-1:]:
        tail.append(old.pop())
        del new[-1]
    return " ".join([*head[-2:], f"[{' '.join(old)} -> {' '.join(new)}]", *tail[::-1][:2]])


@contextmanager
def _replaced(root: ast.AST, old: ast.AST, new: ast.AST) -> Iterator[None]:
    parent = next(one for one in ast.walk(root) if old in ast.iter_child_nodes(one))
    fields = dict(ast.iter_fields(parent))
    for name, value in fields.items():
        if isinstance(value, list):
            setattr(parent, name, [new if one is old else one for one in value])
        elif value is old:
            setattr(parent, name, new)
    try:
        yield
    finally:
        vars(parent).update(fields)


def _nested_code(code: CodeType) -> Iterator[CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _nested_code(constant)
