"""Deadlines against a plain dict that is sorted each time."""

from collections.abc import Iterator

import pytest
from hypothesis import given
from hypothesis import strategies as st

from folkmoot.core.state import deadlines as module
from folkmoot.core.state.deadlines import TIME_MAX, Deadlines

STEPS = st.lists(
    st.tuples(
        st.sampled_from(["set", "set", "set", "clear", "drop", "fire", "look", "again"]),
        st.integers(1, 3),
        st.sampled_from("abcdefg"),
        st.integers(0, 20),
    ),
    max_size=80,
)


def check_shape(deadlines: Deadlines) -> None:
    starts, buckets = deadlines._starts, deadlines._buckets
    assert starts == sorted(starts)
    assert len(starts) == len(buckets)
    for start, end, bucket in zip(starts, [*starts[1:], (TIME_MAX + 1,)], buckets, strict=True):
        assert all(start <= due < end for due in bucket)
        assert len(buckets) == 1 or 1 <= len(bucket) <= module._BUCKET_MAX
    assert {due for bucket in buckets for due in bucket} == {
        (time, resource_id, key) for time, resource_id, key in deadlines.snapshot()
    }
    assert not deadlines._early or deadlines._early[0] <= min(buckets[0], default=(TIME_MAX,))
    assert len(deadlines._early) <= 2 * module._BUCKET_MAX


@pytest.fixture(autouse=True, scope="module")
def tiny_buckets() -> Iterator[None]:
    """So that they are cut and joined."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(module, "_BUCKET_MAX", 5)
        patch.setattr(module, "_BUCKET_MIN", 2)
        yield


@given(STEPS)
def test_deadlines_agree_with_a_sorted_dict(steps: list[tuple[str, int, str, int]]) -> None:
    deadlines = Deadlines()
    plain: dict[tuple[int, str], int] = {}
    for what, resource_id, key, time in steps:
        told, deadlines.is_earlier = deadlines.next(), False
        if what == "set":
            deadlines.set(resource_id, key, time)
            plain[resource_id, key] = time
        elif what == "clear":
            deadlines.clear(resource_id, key)
            plain.pop((resource_id, key), None)
        elif what == "drop":
            deadlines.drop(resource_id)
            plain = {name: at for name, at in plain.items() if name[0] != resource_id}
        elif what == "look":
            assert deadlines.next() == min(plain.values(), default=None)
        else:
            due = sorted((at, *name) for name, at in plain.items() if at <= time)
            assert deadlines.due(time, 2) == due[:2]
            assert deadlines.due(time, 99) == due
            assert deadlines.is_earlier is bool(due), "what is left may be due at once"
            for item in due:
                if what == "again" and item[2] == "a":  # while these fire, another one is moved
                    deadlines.set(item[1], "b", time + 1)
                    plain[item[1], "b"] = time + 1
                lives = plain.get((item[1], item[2])) == item[0]
                assert deadlines.claim(item) == lives
                if lives:
                    del plain[item[1], item[2]]
        assert len(deadlines) == len(plain)
        earliest = deadlines.next()
        assert earliest == min(plain.values(), default=None)
        is_later = earliest is None or (told is not None and earliest >= told)
        assert deadlines.is_earlier or is_later, f"{earliest} after {told}"
        assert deadlines.snapshot() == sorted([at, *name] for name, at in plain.items())
        check_shape(deadlines)
    copy = Deadlines()
    for resource_id in (3, 1, 2):
        for key, time in deadlines.of(resource_id):
            copy.set(resource_id, key, time)
    assert copy.snapshot() == deadlines.snapshot()
    assert copy.next() == deadlines.next()


def test_a_deadline_that_is_set_twice_fires_once() -> None:
    deadlines = Deadlines()
    deadlines.set(1, "a", 5)
    deadlines.clear(1, "a")
    deadlines.set(1, "a", 5)
    (item,) = deadlines.due(5, 9)
    assert deadlines.claim(item)
    assert not deadlines.claim(item)
    assert deadlines.next() is None


@pytest.mark.parametrize("others", [0, 1, 50])
def test_a_resource_is_dropped_whatever_its_part_is(others: int) -> None:
    """By itself, by looking at all deadlines, and one by one."""
    deadlines = Deadlines()
    for number in range(others):
        deadlines.set(2, str(number), 5)
    deadlines.set(1, "a", 5)
    deadlines.drop(1)
    check_shape(deadlines)
    assert len(deadlines) == others
    assert len(deadlines.due(5, 99)) == others


@pytest.mark.parametrize(("time", "stored"), [(-7, 0), (1 << 70, TIME_MAX), (TIME_MAX, TIME_MAX)])
def test_a_time_out_of_range_is_brought_into_it(time: int, stored: int) -> None:
    deadlines = Deadlines()
    deadlines.set(1, "a", time)
    assert deadlines.next() == stored
    assert deadlines.due(TIME_MAX, 9) == [(stored, 1, "a")]


@pytest.mark.parametrize(("key", "time"), [("a", 1.5), ("a", True), (b"a", 1), (None, 1)])
def test_a_deadline_with_an_invalid_key_or_time_raises_type_error(key: str, time: int) -> None:
    with pytest.raises(TypeError):
        Deadlines().set(1, key, time)
