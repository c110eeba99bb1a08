"""The architecture page matches the package tree."""

import re

from tests import ROOT


def test_the_table_lists_exactly_the_top_packages():
    packages = {path.parent.name for path in ROOT.glob("folkmoot/*/__init__.py")}
    page = (ROOT / "docs" / "architecture.md").read_text(encoding="utf-8")
    first_column = " ".join(re.findall(r"^\|([^|]+)\|", page, re.MULTILINE))
    assert set(re.findall(r"`([\w/]+)/`", first_column)) == packages
