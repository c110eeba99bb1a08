"""Fingerprints of custom machines, which show whether their code has changed between two runs.

A fingerprint follows the names that a machine's methods use, to the application's other functions,
classes and modules. It depends on no path, and has three parts:

* The source files of all that code, and of the modules that those files import directly.
* The loaded bytecode, because a class may have no source file, or the file may have been replaced
  since the import. This part is named after the interpreter, and is comparable only within it.
* The constants in modules and classes that the code uses. These can come from files that the first
  part does not cover. Their origin is unknown, so they are weaker evidence than the other parts.

A value is left out if the source shows that it is computed, as in `STARTED = time.time()`. Such a
value can differ in every process although the code is unchanged.
"""

from __future__ import annotations

import ast
import hashlib
import sys
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import lru_cache
from importlib.machinery import PathFinder
from importlib.util import find_spec, resolve_name
from pathlib import Path
from types import CodeType, FunctionType, ModuleType
from typing import Any

Fingerprint = Mapping[str, bytes]
_Assignments = list[tuple[str, set[str]]]

CONSTANTS = "constants"
_BYTECODE = f"{sys.implementation.name} {sys.hexversion:x} {sys.flags.optimize}"
_COMPUTED = "()"
"""Stands for the result of a call or a subscript among the inputs of an assignment."""
_SCALARS = frozenset({bool, float, str, bytes, type(None)})


def fingerprint_of(kind: type) -> Fingerprint:
    """Return the fingerprint of a machine class."""
    code = _ReachableCode(kind)
    files = {name: path for module in code.modules for name, path in _source_files(module)}
    sources = {name: _read(path) for name, path in files.items()}
    own = [sources[name] for name in files if code.is_own(name, files[name])]
    assignments = [one for source in own for one in _assignments(source)]
    computed = _computed_names(assignments)

    def fixed(values: Iterable[tuple[str, str]]) -> list[str]:
        return [f"{name}={text}" for name, text in values if name not in computed]

    return {
        "source": _hash(hashlib.sha256(data).hexdigest() for data in sources.values() if data),
        _BYTECODE: _hash(code.definitions + fixed(code.closure_values)),
        CONSTANTS: _hash(fixed(code.constants)),
    }


def changed_parts(old: Fingerprint, new: Fingerprint) -> set[str]:
    """Return the names of the parts that both fingerprints have, and that differ."""
    return {part for part in old.keys() & new.keys() if old[part] != new[part]}


class _ReachableCode:
    """Collects the application's code that a class can reach by name, without running any."""

    def __init__(self, kind: type) -> None:
        self.modules: set[ModuleType] = set()
        self.definitions: list[str] = []
        self.closure_values: list[tuple[str, str]] = []
        self.constants: list[tuple[str, str]] = []
        """Names and their values as text. A function's defaults have the function's name."""
        self._packages = {base.__module__.partition(".")[0] for base in kind.__mro__}
        self._pending: list[Any] = [kind]
        seen = set()
        while self._pending:
            value = self._pending.pop()
            if id(value) not in seen:
                seen.add(id(value))
                self._visit(value)

    def is_own(self, module: str, path: str | None) -> bool:
        """Whether a module is in one of the machine's packages, or is not an installed library."""
        return module.partition(".")[0] in self._packages or "-packages" not in str(path)

    def _visit(self, value: Any) -> None:
        kind = type(value)  # `isinstance` would evaluate a lazy proxy, such as Django's settings
        if kind is FunctionType:
            self._visit_function(value)
        elif kind is property:
            self._pending.append(value.fget)
        elif kind is staticmethod or kind is classmethod:
            self._pending.append(value.__func__)
        elif not issubclass(kind, type):
            self._pending.append(kind)
        elif self._enter(value.__module__):
            self.definitions.append(value.__qualname__)
            self._pending += value.__bases__
            self._follow(vars(value), list(vars(value)))

    def _visit_function(self, function: FunctionType) -> None:
        self._pending.append(vars(function).get("__wrapped__"))
        if not self._enter(function.__globals__.get("__name__")):
            return
        names: set[str] = set()
        for code in _nested(function.__code__):
            names.update(code.co_names)
            literals = [_text(one) for one in code.co_consts]
            self.definitions.append(f"{code.co_qualname}{code.co_code!r}{code.co_names}{literals}")
        self.constants.append((function.__code__.co_name, _text(function.__defaults__)))
        for name, cell in zip(
            function.__code__.co_freevars, function.__closure__ or (), strict=True
        ):
            with suppress(ValueError):  # the variable is not assigned yet
                self.closure_values.append((name, _text(cell.cell_contents)))
                self._pending.append(cell.cell_contents)
        self._follow(function.__globals__, names)

    def _follow(self, namespace: Mapping[str, Any], names: Collection[str]) -> None:
        """Visit the values of `names` in a namespace, and in the modules that they lead to."""
        for name in namespace.keys() & names:
            value = namespace[name]
            if type(value) is ModuleType:
                if self._enter(value.__name__):
                    self._follow(vars(value), {*names} - {name})
            elif not (text := _text(value)):
                self._pending.append(value)
            elif not name.startswith("__"):
                self.constants.append((name, text))

    def _enter(self, name: object) -> bool:
        """Return whether a module is the application's rather than a library's, and note it."""
        if not isinstance(name, str) or _is_ignored(name):
            return False
        module = sys.modules.get(name)
        if module is not None:
            if not self.is_own(name, getattr(module, "__file__", None)):
                return False
            self.modules.add(module)
        return True


def _is_ignored(module: str) -> bool:
    """Whether a module is part of Folkmoot or Python, whose upgrades do not change a machine."""
    package = module.partition(".")[0]
    return package == "folkmoot" or package in sys.stdlib_module_names


def _nested(code: CodeType) -> Iterator[CodeType]:
    yield code
    for one in code.co_consts:
        if type(one) is CodeType:
            yield from _nested(one)


def _text(value: Any) -> str:
    """Describe immutable plain data in the same way in every process. Return "" for other data."""
    kind = type(value)
    if kind is tuple or kind is frozenset:
        items = [_text(one) for one in value]
        return f"({','.join(items if kind is tuple else sorted(items))})"
    return hex(value) if kind is int else repr(value) if kind in _SCALARS else ""


def _hash(texts: Iterable[str]) -> bytes:
    return hashlib.sha256(ascii(sorted({*texts})).encode()).digest()[:8]


def _source_files(module: ModuleType) -> Iterator[tuple[str, str]]:
    """Yield the name and path of a module, and those of the modules that it imports."""
    if path := getattr(module, "__file__", None):
        yield module.__name__, path
        for name in _imports(_read(path), getattr(module, "__package__", None)):
            if imported := _locate(name):
                yield name, imported


def _computed_names(assignments: _Assignments) -> set[str]:
    """Return the names whose values depend on a call or a subscript, also through other names.

    Scopes are ignored. If that includes a name wrongly, the hash of the source still shows an edit.
    """
    names: set[str] = set()
    found = {_COMPUTED}
    while found:
        names |= found
        found = {name for name, inputs in assignments if inputs & found} - names
    return names


@lru_cache(maxsize=16)
def _assignments(source: bytes) -> _Assignments:
    """Return each name that a file assigns, with the names that its value is made from."""
    found: _Assignments = []
    with suppress(SyntaxError, ValueError):
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, ast.Assign | ast.AnnAssign) and node.value:
                targets = node.targets if isinstance(node, ast.Assign) else [node.target]
                found += [
                    (one.id, _inputs(node.value))
                    for target in targets
                    for one in ast.walk(target)
                    if isinstance(one, ast.Name) and isinstance(one.ctx, ast.Store)
                ]
            elif isinstance(node, ast.FunctionDef):
                found += [(node.name, _inputs(one)) for one in node.args.defaults]
            elif isinstance(node, ast.alias) and node.asname:
                found.append((node.asname, {node.name}))
    return found


def _inputs(expression: ast.expr) -> set[str]:
    """Return the names and attributes that an expression reads.

    The result also has _COMPUTED for a call or subscript.
    """
    names = set()
    for node in ast.walk(expression):
        if isinstance(node, ast.Call | ast.Subscript):
            names.add(_COMPUTED)
        if isinstance(node, ast.Name | ast.Attribute):
            names.add(node.id if isinstance(node, ast.Name) else node.attr)
    return names


def _read(path: str) -> bytes:
    with suppress(OSError):
        return Path(path).read_bytes()
    return b""


@lru_cache(maxsize=16)
def _imports(source: bytes, package: str | None) -> list[str]:
    """Return the full names that a file imports. Some are not modules, but their attributes."""
    names: set[str] = set()
    with suppress(SyntaxError, ValueError, ImportError):
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, ast.Import):
                names.update(one.name for one in node.names)
            elif isinstance(node, ast.ImportFrom):
                base = resolve_name("." * node.level + (node.module or ""), package)
                names.update([base, *(f"{base}.{one.name}" for one in node.names)])
    return [name for name in names if not _is_ignored(name)]


def _locate(name: str) -> str | None:
    """Find a module's file without importing it or its packages."""
    top, *parts = name.split(".")
    with suppress(ImportError, ValueError):
        spec = find_spec(top)
        for part in parts:
            folders = spec and spec.submodule_search_locations
            spec = PathFinder.find_spec(part, list(folders)) if folders else None
        return spec.origin if spec else None
    return None
