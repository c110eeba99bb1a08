"""Bundles the modules that define the public names."""
# ruff: noqa: N999 - PyInstaller requires this name

from folkmoot.integrations._pyinstaller import hidden_imports

hiddenimports = hidden_imports("folkmoot")
