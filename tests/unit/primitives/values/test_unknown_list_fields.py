"""In `modify()`, each element of a list keeps its own unknown fields, and gets no other's."""

from copy import deepcopy
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from random import Random

import attrs
import pydantic
import pytest

import folkmoot.sync


@dataclass
class Plain:
    n: int


@attrs.define
class Slotted:
    n: int


class Model(pydantic.BaseModel):
    n: int


lines = pytest.mark.parametrize("line", [Plain, Slotted, Model])
A, B, C = ({"n": n, "x": x} for n, x in enumerate("abc"))


@pytest.fixture(params=["msgpack", "json"])
def after(request):
    with folkmoot.sync.open("memory://") as cluster:

        def modify(stored, kind, function, **options):
            raw = cluster.value("v", codec=request.param)
            raw.set(stored)
            cluster.value("v", kind).modify(function, **options)
            return raw.get()

        yield modify


def edited(one, n=7):
    one.n = n
    return one


@lines
def test_random_edits_keep_the_fields_with_their_objects(after, line):
    for seed in range(15):
        random, expected = Random(seed), []
        stored = [{"n": random.randrange(2), "x": x} for x in range(5)]

        def edit(old, random=random, expected=expected):
            extra = {id(one): {"x": x} for x, one in enumerate(old)}
            new = old[random.randrange(4) :]
            random.shuffle(new)
            new += [line(n=random.randrange(2)) for _ in range(random.randrange(3))]
            edited(random.choice(new), random.randrange(3))
            expected += [{"n": one.n} | extra.get(id(one), {}) for one in new]
            return new

        assert after(stored, list[line], edit) == expected, seed


@lines
def test_copies_are_matched_by_content_and_new_elements_by_nothing(after, line):
    for function, expected in [
        (lambda old: deepcopy(old)[::-1], [C, B, A]),
        (lambda old: [line(n=0), edited(old[1]), old[2]], [A, B | {"n": 7}, C]),
        (lambda old: [line(n=2), *old[:2]], [{"n": 2}, A, B]),
        (lambda old: [old[0], line(n=7), *old[1:]], [A, {"n": 7}, B, C]),
        (lambda old: [old[0], old[2], line(n=7)], [A, C, {"n": 7}]),
    ]:
        assert after([A, B, C], list[line], function) == expected


@pytest.mark.parametrize("place", [slice(0, 1), slice(1, 2), slice(2, 3), slice(0, 3)])
def test_a_new_object_in_an_elements_place_is_refused(after, place):
    def substitute(old):
        old[place] = [Plain(7)]
        return old

    with pytest.raises(folkmoot.UsageError, match=r"new object.*keep_unknown=False"):
        after([A, B, C], list[Plain], substitute)
    assert {"n": 7} in after([A, B, C], list[Plain], substitute, keep_unknown=False)


@dataclass(frozen=True)
class Frozen:
    sku: str
    n: int
    kind: str = "book"


@pytest.mark.parametrize(
    "function",
    [
        lambda old: [*old[1:], replace(old[0], n=5)],
        lambda old: [replace(old[2], n=5), *old[:2]],
    ],
)
def test_an_edited_copy_is_refused_at_the_other_end_too(after, function):
    stored = [{"sku": f"sku-{x}", "n": 1, "x": x} for x in "abc"]
    with pytest.raises(folkmoot.UsageError, match="new object"):
        after(stored, list[Frozen], function)


def test_an_appended_element_may_resemble_the_dropped_one_or_copy_a_kept_one(after):
    stored = [{"sku": "sku-a", "n": 1, "x": "a"}, {"sku": "sku-b", "n": 2, "kind": "pen", "x": "b"}]
    found = after(stored, list[Frozen], lambda old: [old[1], Frozen("sku-a", 1)])
    assert found == [stored[1], {"sku": "sku-a", "n": 1, "kind": "book"}]
    found = after(stored, list[Frozen], lambda old: [old[1], replace(old[1], n=3)])
    assert found == [stored[1], {"sku": "sku-b", "n": 3, "kind": "pen"}]


@pytest.mark.parametrize(
    ("key", "names"),
    [(str, "ba"), (int, ["10", "9"]), (datetime, ["2027-01-02T00:00:00Z", "2027-01-01T00:00:00Z"])],
)
def test_an_element_takes_its_fields_to_another_list(after, key, names):
    def move(old):
        source, target = sorted(old.root.values(), key=len, reverse=True)
        target.append(edited(source.pop(0)))
        return old

    kind = pydantic.RootModel[dict[key, list[Model]]]
    found = after(dict(zip(names, [[A, B], []], strict=True)), kind, move)
    assert found == dict(zip(names, [[B], [A | {"n": 7}]], strict=True))


def test_an_element_may_have_sets_links_and_lists_of_its_own(after):
    class Tagged(Model):
        tags: set[str]
        parts: list[Model]
        at: datetime = datetime(2027, 1, 1, tzinfo=UTC)

    def edit(old):
        edited(edited(old[0]).parts[1])
        return old

    (found,) = after([A | {"tags": [*"zyxwv"], "parts": [B, C]}], list[Tagged], edit)
    assert (found["n"], found["x"], found["parts"]) == (7, "a", [B, C | {"n": 7}])

    @dataclass
    class Linked(Plain):
        link: object = field(init=False, compare=False)

        def __post_init__(self):
            self.link = self

    assert after([A], list[Linked], lambda old: [edited(old[0])]) == [A | {"n": 7}]
