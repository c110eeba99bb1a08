"""`Map.as_dict()` is a `MutableMapping` whose operations are atomic."""

import ast
import copy
from collections.abc import MutableMapping
from types import SimpleNamespace
from uuid import uuid4

import pytest

import folkmoot
import folkmoot.sync

try:
    from test import mapping_tests
except ImportError:  # some distributions package CPython's tests separately
    mapping_tests = None

LITERALS = SimpleNamespace(
    encode=lambda value: repr(value).encode(), decode=lambda data: ast.literal_eval(data.decode())
)
"""CPython's tests store a tuple, which the default codec would return as a list."""


@pytest.fixture(scope="module")
def cluster():
    with folkmoot.sync.open("memory://") as cluster:
        yield cluster


@pytest.fixture
def m(cluster):
    return cluster.map(uuid4().hex)


if mapping_tests is None:

    def test_cpython_mapping_protocol():
        pytest.skip("this Python lacks the `test` package")

else:

    class TestCPythonMappingProtocol(mapping_tests.BasicTestMappingProtocol):
        """No test is excluded."""

        @pytest.fixture(autouse=True)
        def use_cluster(self, cluster):
            self.type2test = lambda: cluster.map(uuid4().hex, codec=LITERALS).as_dict()


def after_next(monkeypatch, m, name, action):
    """Run `action` once, after the next call of a method of `m`, as another client might."""
    method = getattr(m, name)

    def call(*args, **options):
        monkeypatch.setattr(m, name, method)
        result = method(*args, **options)
        action()
        return result

    monkeypatch.setattr(m, name, call)


def test_none_is_a_value_and_other_key_types_are_absent(m):
    d = m.as_dict()
    assert isinstance(d, MutableMapping)
    assert (d.setdefault("k"), d["k"], d.get("k", 1), d.setdefault("k", 1)) == (None,) * 4
    assert (None in d.values(), ("k", None) in d.items(), d.pop("k", 1)) == (True, True, None)
    assert (1 in d, d.get(1), d.pop(1, 2)) == (False, None, 2)
    for key in ("k", 1):
        with pytest.raises(KeyError):
            del d[key]
    with pytest.raises(folkmoot.UsageError, match="keys are str"):
        d[1] = 1


def test_setdefault_keeps_a_concurrent_write(m, monkeypatch):
    after_next(monkeypatch, m, "get", lambda: m.set("k", "theirs"))
    assert m.as_dict().setdefault("k", "mine") == m.get("k") == "theirs"


def test_setdefault_creates_a_key_that_was_deleted_again(m, monkeypatch):
    after_next(monkeypatch, m, "get", lambda: m.set("k", "theirs"))
    after_next(monkeypatch, m, "create", lambda: m.delete("k"))
    assert m.as_dict().setdefault("k", "mine") == m.get("k") == "mine"


def test_popitem_skips_a_key_that_another_client_took(m, monkeypatch):
    m.set_many({"a": 1, "b": 2})
    after_next(monkeypatch, m, "keys", lambda: m.pop("a"))
    assert m.as_dict().popitem() == ("b", 2)


def test_update_is_one_write(m):
    d = m.as_dict()
    d.update({"a": 1}, b=2, other=3)
    assert {entry.version for entry in m.entries().values()} == {m.revision}
    with pytest.raises(folkmoot.UsageError):
        d.update(a=5, b=object())
    assert d == {"a": 1, "b": 2, "other": 3}


def test_iteration_reads_one_revision(m):
    d = m.as_dict()
    items = d.items()
    d.update(a=1, b=2)
    pairs, values = iter(items), iter(d.values())
    assert (next(pairs), next(values)) == (("a", 1), 1)
    d.clear()
    assert (list(pairs), list(values), list(items)) == ([("b", 2)], [2], [])


@pytest.mark.parametrize(
    "write",
    [
        "d['new'] = 1",
        "del d['0099']",
        "d.clear()",
        "m.set('0000.copy', 1)",
        "m.set('renamed', m.pop('0000'))",
        "m.set('', m.pop('0099'))",
        "m.clear()",
    ],
)
def test_a_loop_over_many_keys_does_not_see_later_writes(m, write):
    d, expected = m.as_dict(), [f"{n:04}" for n in range(100)]
    d.update(dict.fromkeys(expected))
    keys = iter(d)
    first = next(keys)
    exec(write, {"d": d, "m": m})
    assert [first, *keys] == expected


def test_popitem_reads_only_the_first_key(m, monkeypatch):
    def counting_keys(self, **options):
        read.extend(found := keys(self, **options))
        return found

    d, read, keys = m.as_dict(), [], type(m).keys
    d.update({f"{n:04}": n for n in range(1000)})
    monkeypatch.setattr(type(m), "keys", counting_keys)
    assert d.popitem() == ("0000", 0)
    assert read == ["0000"]


def test_blocking_modify_and_wait_for(m):
    assert m.modify("k", lambda _: 1, ttl=60) == m.wait_for("k", equals=1, timeout=0)
    assert m.entry("k").ttl > 50


def test_union_and_reversal_behave_as_for_a_dict(m):
    d = same = m.as_dict()
    d |= {"a": 1}
    d |= [("b", 2)]
    assert d is same
    assert d | {"b": 3} == {"a": 1, "b": 3}
    assert {"b": 3, "c": 4} | d == {"a": 1, "b": 2, "c": 4}
    assert type(d | d) is dict
    assert list(reversed(d)) == list(reversed(d.keys())) == ["b", "a"]
    assert list(reversed(d.values())) == [2, 1]
    assert list(reversed(d.items())) == [("b", 2), ("a", 1)]
    for left, right in (d, [("c", 3)]), ([("c", 3)], d):
        with pytest.raises(TypeError, match="unsupported operand"):
            left | right


@pytest.mark.slow
def test_a_deep_copy_writes_through_and_warns_its_caller(tmp_path):
    with folkmoot.sync.open(f"shared://{tmp_path}") as cluster:
        settings = cluster.map("settings").as_dict()
        with pytest.warns(UserWarning, match=r"'settings'.* copy\(\)") as caught:
            copied_cluster, draft = copy.deepcopy([cluster, settings])
        with copied_cluster:
            draft["mode"] = "draft"
        assert settings["mode"] == "draft"
        assert [one.filename for one in caught] == [__file__]
