"""Imports the public names of a package on first use. Its table `_NAMES` lists them.

The package's stub has the same names, but is never read, because some hosts remove `.pyi` files.
"""

from __future__ import annotations

from collections.abc import Callable
from importlib import import_module
from typing import Any

Names = dict[str, list[str]]
"""The public names in each module, whose own name is relative to the package."""


def listed_names(package: str) -> Names:
    """Return the names that a package imports on first use."""
    names: Names = vars(import_module(package))["_NAMES"]
    return names


def attach(namespace: dict[str, Any], names: Names) -> Callable[[str], object]:
    """Set `__all__` in a package's namespace, and return a function that imports such a name."""
    package = namespace["__name__"]
    modules = {name: module for module, group in names.items() for name in group}
    namespace["__all__"] = sorted(modules)

    def load(name: str) -> object:
        if name not in modules:
            raise AttributeError(f"module {package!r} has no attribute {name!r}")
        value = getattr(import_module(f"{package}.{modules[name]}"), name)
        namespace[name] = value  # later uses find it without calling `__getattr__`
        return value

    return load
