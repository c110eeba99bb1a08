"""Import paths of earlier releases."""

import pkgutil
from importlib import import_module
from importlib.util import find_spec

import pytest

import folkmoot
from folkmoot._old_paths import NEW_PATHS
from tools.surface.record import MODULES_FILE


def test_every_released_module_is_found():
    released = MODULES_FILE.read_text().split()
    assert [name for name in released if find_spec(name) is None] == []


def test_an_old_path_gives_the_same_module():
    for old, new in NEW_PATHS.items():
        assert import_module(old) is import_module(new)
        assert import_module(new).__spec__.name == new


def test_each_form_of_import_works():
    from folkmoot.cluster import Cluster

    from folkmoot.primitives import lock

    assert (Cluster, lock.Lock) == (folkmoot.Cluster, folkmoot.Lock)
    assert pkgutil.resolve_name("folkmoot.primitives.election.Term") is folkmoot.Term


def test_attribute_access_needs_no_import(monkeypatch):
    primitives = import_module("folkmoot.primitives")
    monkeypatch.delitem(vars(folkmoot), "cluster", raising=False)
    monkeypatch.delitem(vars(primitives), "lock", raising=False)
    assert folkmoot.cluster.Cluster is folkmoot.Cluster
    assert primitives.lock.Lock is folkmoot.Lock
    assert not hasattr(primitives, "nothing")


def test_an_unknown_module_is_still_an_error():
    with pytest.raises(ModuleNotFoundError):
        import_module("folkmoot.primitives.nothing")
