"""The architecture page matches the package tree."""

import re

from tests import ROOT


def test_the_table_lists_exactly_the_packages():
    source = ROOT / "folkmoot"
    packages = {
        path.parent.relative_to(source).as_posix()
        for path in source.glob("*/**/__init__.py")
        if not path.is_relative_to(source / "integrations/django/management")  # Django's layout
    }
    page = (ROOT / "docs" / "architecture.md").read_text(encoding="utf-8")
    first_column = " ".join(re.findall(r"^\|([^|]+)\|", page, re.MULTILINE))
    assert set(re.findall(r"`([\w/]+)/`", first_column)) == packages
