"""Sorted keys, against a plain set; with tiny buckets, so that they split and vanish."""

import hypothesis.strategies as st
import pytest
from hypothesis import given, settings

from folkmoot.core.util import sorted_keys
from folkmoot.core.util.sorted_keys import SortedKeys
from tests.support.sampling import scaled

NAMES = st.integers(0, 40).map(lambda number: f"{number:02}")


def check_shape(keys: SortedKeys[str]) -> None:
    assert keys._lasts == [max(bucket) for bucket in keys._buckets]
    assert keys._lasts == sorted(keys._lasts)
    for bucket in keys._buckets:
        assert 1 <= len(bucket) <= sorted_keys._UNSORTED_MAX
        assert bucket == sorted(bucket) or len(bucket) > 2 * sorted_keys._BUCKET


@pytest.mark.parametrize("bucket", [1, 2, 3])
def test_keys_walk_in_order_from_any_point(bucket: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sorted_keys, "_BUCKET", bucket)
    monkeypatch.setattr(sorted_keys, "_UNSORTED_MAX", 8)
    monkeypatch.setattr(sorted_keys, "_BUFFER_MAX", 3)
    doings = st.sampled_from(["add", "load", "load", "remove"])

    @settings(max_examples=scaled(30, 100))
    @given(st.lists(NAMES, unique=True), st.lists(st.tuples(doings, NAMES), max_size=60), NAMES)
    def check(first: list[str], steps: list[tuple[str, str]], start: str) -> None:
        keys, model = SortedKeys[str](), set[str]()
        for doing, key in [("load", key) for key in first] + steps:
            if (doing == "remove") is (key in model):
                getattr(keys, doing)(key)
                (model.remove if doing == "remove" else model.add)(key)
            check_shape(keys)
        assert keys.first() == min(model, default=None)
        assert list(keys.walk(start)) == sorted(key for key in model if key >= start)
        assert list(keys.walk("")) == sorted(model)
        assert keys.last_up_to(start) == max((key for key in model if key <= start), default=None)
        assert bool(keys) is bool(model)
        check_shape(keys)
        assert all(len(one) <= 2 * bucket for one in keys._buckets)

    check()


def test_the_order_is_that_of_utf_8() -> None:
    names = ["", "a", "\x00", "é", "\uffff", "\U0001f600", "a\0", "Z"]
    keys = SortedKeys[str]()
    for name in names:
        keys.load(name)
    assert list(keys.walk("")) == sorted(names, key=str.encode)
