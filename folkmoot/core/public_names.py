"""Gives public classes the module that exports them, so that tracebacks and pickles show no other.

Pure: no I/O, no clock, no randomness.

`folkmoot` imports its names on first use, so each module that defines one of its classes ends with
`publish(globals())`. The same goes for `folkmoot.testing`. A module that imports all its public
names at once ends with `export(globals())` instead.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping
from typing import Any, ForwardRef

_DEFINED_IN: dict[type, str] = {}


def publish(namespace: Mapping[str, Any], package: str = "folkmoot") -> None:
    """Set `__module__` of the classes that a module or its submodules define and `package`
    exports.
    """
    for name in namespace.keys() & sys.modules[package].__all__:
        kind = namespace[name]
        if isinstance(kind, type) and f"{kind.__module__}.".startswith(f"{namespace['__name__']}."):
            _move(kind, package)


def export(namespace: dict[str, Any], defined_in: str = "") -> None:
    """Make a module's names public: list them in `__all__`, and give its classes this module.

    A name counts if it starts with a letter (pytest adds some that start with "@"), and its value
    is from the package `defined_in`. A class that `folkmoot` has published keeps that module. Type
    checkers, which do not see this list, recognize the names by `import Name as Name`.
    """
    names = namespace["__all__"] = sorted(
        name
        for name, value in namespace.items()
        if name[0].isalpha() and getattr(value, "__module__", "").startswith(defined_in)
    )
    for kind in map(namespace.get, names):
        if isinstance(kind, type) and is_ours(kind) and kind not in _DEFINED_IN:
            _move(kind, namespace["__name__"])


def _move(kind: type, package: str) -> None:
    home = _DEFINED_IN[kind] = kind.__module__
    # `typing.get_type_hints` would otherwise look for the annotations' names in `package`.
    if annotations := vars(kind).get("__annotations__"):
        kind.__annotations__ = {
            name: ForwardRef(hint, module=home, is_class=True) if isinstance(hint, str) else hint
            for name, hint in annotations.items()
        }
    kind.__module__ = package


def defining_module(value: Any) -> str:
    """Return the name of the module in which a class or function is written."""
    return _DEFINED_IN.get(value, value.__module__) if isinstance(value, type) else value.__module__


def is_ours(kind: type) -> bool:
    """Return whether Folkmoot itself defines a class."""
    return kind.__module__.partition(".")[0] == "folkmoot"
