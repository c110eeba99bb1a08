"""A class that is completed on first use is the class that attrs would have built."""

import copy
import inspect
import pickle  # noqa: TID251
import subprocess
import sys
from collections.abc import Hashable
from importlib import import_module
from types import MemberDescriptorType
from typing import ClassVar

import attrs
import pytest

from folkmoot.core import lazy_attrs
from folkmoot.core.lazy_attrs import Deferred
from tests import ROOT
from tests.support.sources import SOURCES


@pytest.fixture
def point(monkeypatch):
    @lazy_attrs.frozen
    class Point:
        x: int
        y: int = attrs.field(default=2, converter=int)
        axes: ClassVar[int] = 2

    Point.__qualname__ = "Point"
    monkeypatch.setattr(sys.modules[__name__], "Point", Point, raising=False)
    return Point


def deferred_in(kind):
    return [name for name, member in vars(kind).items() if isinstance(member, Deferred)]


FIRST_USES = {
    "call": lambda kind: repr(kind(1, "3")) == "Point(x=1, y=3)",
    "fields": lambda kind: [field.name for field in attrs.fields(kind)] == ["x", "y"],
    "signature": lambda kind: list(inspect.signature(kind).parameters) == ["x", "y"],
    "pattern": lambda kind: kind.__match_args__ == ("x", "y"),
    "unpickle": lambda kind: (
        pickle.loads(f"c{__name__}\nPoint\n)\x81(Vx\nI1\nVy\nI5\ndb.".encode("latin-1")).y == 5
    ),
    "subclass": lambda kind: type("Sub", (kind,), {})(1).y == 2,
    "attrs subclass": lambda kind: attrs.define(type("Sub", (kind,), {}))(1).y == 2,
}


@pytest.mark.parametrize("use", FIRST_USES)
def test_any_first_use_completes_the_class(point, use):
    assert "__init__" in deferred_in(point)
    assert FIRST_USES[use](point)
    assert deferred_in(point) == []
    assert {point(1), copy.copy(point(1))} == {point(1, 2)}
    with pytest.raises(attrs.exceptions.FrozenInstanceError):
        point(1).x = 2


def test_a_mutable_class_is_unhashable_and_sets_its_slots_directly():
    @lazy_attrs.define
    class Box:
        item: int

    assert not issubclass(Box, Hashable)
    box = object.__new__(Box)
    box.item = 1
    assert box == Box(1)
    assert Box.__setattr__ is object.__setattr__


def test_an_interrupted_completion_is_resumed(point, monkeypatch):
    def interrupt(deferred):
        if deferred._name != "__setattr__":
            return member(deferred)
        monkeypatch.undo()
        raise KeyboardInterrupt

    member = lazy_attrs.Deferred.member
    monkeypatch.setattr(lazy_attrs.Deferred, "member", interrupt)
    with pytest.raises(KeyboardInterrupt):
        point(1)
    with pytest.raises(attrs.exceptions.FrozenInstanceError):
        point(1).x = 2
    assert deferred_in(point) == []


@pytest.mark.slow
def test_every_class_of_the_package_has_the_members_that_attrs_gives_it():
    subprocess.run([sys.executable, "-m", __name__], cwd=ROOT, check=True)


def compare_all():
    """Import the package, building each class in both ways."""
    compared = []

    def both(eager, lazy):
        def define(body=None, **options):
            if body is None:
                return lambda body: define(body, **options)
            ours, theirs = lazy(body, **options), eager(body, **options)
            assert set(vars(theirs)) - set(vars(ours)) <= {"__attrs_own_setattr__"}, body
            assert attrs.fields(ours) == attrs.fields(theirs), body
            assert outline(ours) == outline(theirs), body
            functions = [getattr(one, "__func__", one) for one in vars(ours).values()]
            codes = [getattr(getattr(one, "fget", one), "__code__", None) for one in functions]
            assert not any("__class__" in code.co_freevars for code in codes if code), body
            compared.append(body)
            return ours

        return define

    def outline(kind):
        members = {name: type(member) for name, member in vars(kind).items()}
        del members["__attrs_attrs__"]
        members.pop("__attrs_base_of_slotted__", None)  # left by the first of the two builds
        slots = [name for name, one in members.items() if one is MemberDescriptorType]
        return {name: members[name] for name in members.keys() - slots}, kind.__basicsize__

    users = {name: text for name, text in SOURCES.items() if "\n@lazy_attrs." in text}
    lazy_attrs.define = both(attrs.define, lazy_attrs.define)
    lazy_attrs.frozen = both(attrs.frozen, lazy_attrs.frozen)
    for name in users:
        import_module(name)
    assert len(compared) == sum(text.count("\n@lazy_attrs.") for text in users.values())


if __name__ == "__main__":
    compare_all()


@pytest.mark.skipif(not hasattr(attrs, "inspect"), reason="needs attrs 25.4")
def test_inspecting_an_unused_class():
    @lazy_attrs.frozen
    class Unused:
        field: int

    assert attrs.inspect(Unused).is_frozen
