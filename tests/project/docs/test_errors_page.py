"""docs/errors.md shows the real exception hierarchy and event fields."""

import re
from importlib import import_module

import attrs

import folkmoot
from tests import ROOT

PAGE = (ROOT / "docs" / "errors.md").read_text(encoding="utf-8")


def test_every_exported_exception_is_listed_under_its_base():
    tree = PAGE.split("```text\n")[1].split("```")[0]
    path, listed = [Exception], set()
    for indent, name in re.findall(r"^( *)(\w+)", tree, re.M):
        del path[len(indent) // 4 + 1 :]
        assert path[-1] in getattr(folkmoot, name).__bases__, name
        path.append(getattr(folkmoot, name))
        listed.add(name)
    exported = {name: getattr(folkmoot, name) for name in folkmoot.__all__}
    classes = {name: one for name, one in exported.items() if isinstance(one, type)}
    assert listed == {name for name, one in classes.items() if issubclass(one, Exception)}


def test_events_have_the_listed_fields():
    rows = re.findall(r"^- `([\w.]+)`: (.*)", PAGE, re.M)
    assert rows
    for module, events in rows:
        for name, fields in re.findall(r"`(\w+)\((.*?)\)`", events):
            event = getattr(import_module(f"folkmoot.primitives.{module}"), name)
            assert fields.split(", ") == [field.name for field in attrs.fields(event)], name
