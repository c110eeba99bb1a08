"""Lets PyInstaller find the modules that `folkmoot` imports on first use."""

import os
from pathlib import Path

from folkmoot.runtime.lazy_names import STUB, listed_names


def hook_directories() -> list[str]:
    """Return the directory of the hook, for the `pyinstaller40` entry point."""
    return [os.path.dirname(__file__)]


def bundled(package: str) -> tuple[list[tuple[str, str]], list[str]]:
    """Return a hook's `datas` and `hiddenimports`: a package's stub, and the modules in it."""
    folder = package.replace(".", "/")
    stub = Path(__file__).parents[3] / folder / STUB
    return [(str(stub), folder)], [f"{package}.{module}" for module in listed_names(package)]
