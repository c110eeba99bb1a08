"""Who hears of which key, against a plain dict."""

import hypothesis.strategies as st
from hypothesis import given

from folkmoot.primitives.watching.subscription_table import KEY, PREFIX, Subscriptions

TEXTS = st.text("ab", max_size=3)
FILTERS = st.tuples(st.sampled_from([KEY, PREFIX]), TEXTS)


OWNERS = st.sampled_from([0, 7, 8])
STEPS = st.lists(st.tuples(st.integers(1, 4), FILTERS, st.booleans(), OWNERS), max_size=30)


def _fits(key: str, kind: str, text: str) -> bool:
    return key == text if kind == KEY else key.startswith(text)


@given(STEPS, TEXTS)
def test_a_key_finds_each_of_its_subscribers_once(
    steps: list[tuple[int, tuple[str, str], bool, int]], key: str
) -> None:
    subscriptions = Subscriptions()
    model: dict[tuple[int, tuple[str, str]], int] = {}
    for who, where, add, owner in steps:
        if add:
            assert subscriptions.add(who, *where, owner) is ((who, where) not in model)
            model.setdefault((who, where), owner)
        else:
            gone = [model.pop((who, where))] if (who, where) in model else []
            assert subscriptions.remove(who, *where) == gone
        kind, text = where
        assert (text in subscriptions._table(kind)) is any(where == other for _, other in model)
        # Asked after each step, as it remembers what it has found.
        wanted = {who for who, (kind, text) in model if _fits(key, kind, text)}
        assert list(subscriptions.matching(key)) == sorted(wanted)
    restored = Subscriptions()
    restored.restore(subscriptions.snapshot())
    assert restored.snapshot() == subscriptions.snapshot()
    wanted = {who for who, (kind, text) in model if _fits(key, kind, text)}
    for index in (subscriptions, restored):
        assert list(index.matching(key)) == sorted(wanted)
        assert index.everybody() == sorted({who for who, _ in model})
        assert bool(index) is bool(model)
    for who in (1, 2, 3, 4):
        mine = [owner for (other, _), owner in sorted(model.items()) if other == who]
        assert restored.drop(who) == mine
        subscriptions.drop(who)
    assert subscriptions.snapshot() == []
    assert not subscriptions._order
    assert not subscriptions._keys
    assert not subscriptions._prefixes


def test_a_prefix_fits_though_another_lies_between_it_and_the_key() -> None:
    subscriptions = Subscriptions()
    for subscriber, prefix in enumerate(["a", "ab", "abb", "abc"], 1):
        subscriptions.add(subscriber, PREFIX, prefix)
    assert subscriptions.matching("abd") == [1, 2]
    subscriptions.remove(1, PREFIX, "a")
    assert subscriptions.matching("abd") == [2], "what was found before is found anew"
