"""Lets PyInstaller find the modules that `folkmoot` imports on first use."""

import os

from folkmoot.runtime.lazy_names import listed_names


def hook_directories() -> list[str]:
    """Return the directory of the hook, for the `pyinstaller40` entry point."""
    return [os.path.dirname(__file__)]


def hidden_imports(package: str) -> list[str]:
    """Return the modules that a package imports on first use."""
    return [f"{package}.{module}" for module in listed_names(package)]
