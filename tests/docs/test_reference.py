"""The generated API reference covers every public name."""

import re
from importlib import import_module
from pathlib import Path

import pytest

import folkmoot
from folkmoot.primitives import BUILTIN_MACHINES, proxy_name
from website import reference

PAGES = reference.pages()


def names_on(page):
    return re.findall(r"^(?:::: |## `)([\w.]+)", PAGES[page], re.MULTILINE)


@pytest.mark.parametrize("suffix", ["", ".sync", ".kit", ".testing", ".admin"])
def test_every_exported_name_is_documented(suffix):
    module = import_module(f"folkmoot{suffix}")
    documented = {name for page in PAGES for name in names_on(page)}
    expected = {
        f"folkmoot.{name}"
        if getattr(folkmoot, name, None) is getattr(module, name)
        else f"{module.__name__}.{name}"
        for name in module.__all__
    }
    assert expected - documented == set()


def test_each_primitive_has_a_page_with_both_apis():
    for machine in BUILTIN_MACHINES:
        name, found = proxy_name(machine.type_name), names_on(f"reference/{machine.type_name}.md")
        assert found[0] == f"folkmoot.{name}"
        assert f"folkmoot.sync.{name}" in found


def test_every_integration_is_documented():
    modules = (Path(folkmoot.__file__).parent / "integrations").glob("[a-z]*")
    expected = {f"folkmoot.integrations.{path.stem}" for path in modules}
    assert set(names_on("reference/integrations.md")) == expected
