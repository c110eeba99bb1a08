"""Lets PyInstaller find the modules that `folkmoot` imports on first use."""

import os
import re
from pathlib import Path


def hook_directories() -> list[str]:
    """Return the directory of the hook, for the `pyinstaller40` entry point."""
    return [os.path.dirname(__file__)]


def bundled(package: str) -> tuple[list[tuple[str, str]], list[str]]:
    """Return a hook's `datas` and `hiddenimports`: a package's stub, and the modules in it."""
    folder = package.replace(".", "/")
    stub = Path(__file__).parents[3] / folder / "__init__.pyi"
    modules = re.findall(r"from (\S+) import", stub.read_text("utf-8"))
    return [(str(stub), folder)], [package + module for module in modules]
