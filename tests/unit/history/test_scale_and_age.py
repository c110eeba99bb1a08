"""Counters that are older than the history, and maps with many keys and listings."""

import sys

import pytest

from folkmoot.history.checking import check
from folkmoot.history.models.maps import by_key
from folkmoot.history.reading import read
from folkmoot.history.search import Verdict
from tests.support.history.stories import told


def history_of(path, steps, *, is_new=False):
    path.write_text(told("\n".join(steps)))
    history = read([path])
    (history.resources[0]).is_new = is_new
    return history


@pytest.mark.parametrize(
    ("steps", "is_valid"),
    [
        ("read get() -> 7; add(-2) -> [5, 9]; read get() -> 0; add(1) -> [1, 10]", True),
        ("add(2) -> [-5, 9]; add(3) -> [3, 10]", True),
        ("read get() -> 4; add(1) -> [5, 9]; read get() -> 0", False),  # 5 is not its lower bound
        ("add(-2) -> [5, 9]; read get() -> 1", False),
        ("add(-2) -> [5, 9]; add(3) -> [3, 10]; read get() -> 0", False),  # only once
    ],
)
def test_an_old_counter_is_removed_when_it_returns_to_its_unknown_bound(steps, is_valid, tmp_path):
    story = ["counter: old", *(f"a: {step}" for step in steps.split("; "))]
    verdict = check(history_of(tmp_path / "h", story)).verdict
    assert verdict is (Verdict.LINEARIZABLE if is_valid else Verdict.VIOLATION)


def short_lived_keys(count):
    yield "map: many"
    for key in range(count):
        yield f"a: set('{key}', 'x') -> {2 * key + 1}"
        yield f"a: delete('{key}') -> {2 * key + 2}"
        yield "a: read page('', '', None) -> [[], [], False]"
        yield "a: read page('other/', '', None) -> [[], [], False]"


@pytest.mark.parametrize("is_new", [True, False])
def test_the_work_for_listings_is_linear(is_new, tmp_path):
    def lines_run(count):
        (resource,) = history_of(tmp_path / "h", short_lived_keys(count), is_new=is_new).resources
        lines, before = [], sys.gettrace()

        def trace(*_):
            lines.append(None)
            return trace

        sys.settrace(trace)
        try:
            list(by_key(resource))
        finally:
            sys.settrace(before)
        return len(lines)

    assert lines_run(200) < 4.4 * lines_run(50)


@pytest.mark.parametrize("is_new", [True, False])
@pytest.mark.parametrize("wrong", ["read get('new') -> 'x'", "delete('3') -> 99"])
def test_listings_before_and_after_a_key_still_count(wrong, is_new, tmp_path):
    steps = list(short_lived_keys(5))
    assert check(history_of(tmp_path / "h", steps, is_new=is_new)).verdict is Verdict.LINEARIZABLE
    for story in ([*steps, f"a: {wrong}"], [one for one in steps if "delete('3')" not in one]):
        assert check(history_of(tmp_path / "h", story, is_new=is_new)).verdict is Verdict.VIOLATION
