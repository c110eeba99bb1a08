"""Bundles the list of public names, and the modules that define them."""
# ruff: noqa: N999 - PyInstaller requires this name

from folkmoot.integrations._pyinstaller import bundled

datas, hiddenimports = bundled("folkmoot.testing")
