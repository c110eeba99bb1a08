"""Imports the public names of a package on first use. Its `__init__.pyi` lists them."""

from __future__ import annotations

import ast
import pkgutil
from collections.abc import Callable
from typing import Any

import lazy_loader

STUB = "__init__.pyi"


def listed_names(package: str) -> dict[str, list[str]]:
    """Return the names that a package's stub imports from each of its modules.

    Unlike `lazy_loader.attach_stub`, this can read a package that is in a ZIP file.
    """
    try:
        stub = pkgutil.get_data(package, STUB)
    except OSError as error:
        raise ImportError(f"cannot read {STUB} of {package}: bundle it with the package") from error
    names: dict[str, list[str]] = {}
    for statement in ast.parse(stub or b"").body:
        if isinstance(statement, ast.ImportFrom) and statement.module:
            names.setdefault(statement.module, []).extend(one.name for one in statement.names)
    return names


def attach(namespace: dict[str, Any]) -> Callable[[str], object]:
    """Set `__all__` in a package's namespace, and return a function that imports such a name."""
    names = listed_names(package := namespace["__name__"])
    # Set it first: `publish` needs it, and with EAGER_IMPORT, `attach` imports every module.
    namespace["__all__"] = sorted(name for group in names.values() for name in group)
    load: Callable[[str], object] = lazy_loader.attach(package, submod_attrs=names)[0]
    return load
