"""A write that succeeds reads back equal, over seeded random types, values and codecs."""

import dataclasses
import enum
import math
from collections import OrderedDict, deque
from collections.abc import Sequence
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from pathlib import Path
from random import Random
from typing import Annotated, Any, Optional
from uuid import UUID
from zoneinfo import ZoneInfo

import pydantic
import pytest

from folkmoot import UsageError
from folkmoot.primitives.values.encoding import Values
from tests.support.sampling import scaled


class Colour(enum.Enum):
    RED = "red"


class Shop(pydantic.BaseModel):
    opens: time


BERLIN = ZoneInfo("Europe/Berlin")
SCALARS = {
    int: [0, 7, -(2**63), 2**53 + 1],
    float: [0.5, -0.0, 1e300],
    bool: [True, False],
    str: ["", "7", "red", "é"],
    bytes: [b"", b"\xff"],
    Decimal: [Decimal("9.90")],
    UUID: [UUID(int=7)],
    Path: [Path("a/b")],
    Colour: [Colour.RED],
    date: [date(2027, 1, 5)],
    datetime: [datetime(2027, 3, 27, 9, tzinfo=BERLIN), datetime(2027, 1, 5, tzinfo=UTC)],
    time: [time(9), time(9, tzinfo=UTC)],
    timedelta: [timedelta(seconds=1.5)],
}
AWKWARD = [None, math.nan, math.inf, 2**64, "\ud800", time(9, tzinfo=BERLIN), bytearray(b"a")]


def sample(random, depth):
    """Return a type and a value of that type. The type often says less than it could."""
    if depth == 0 or random.random() < 0.25:
        kind = random.choice([*SCALARS])
        value = random.choice(SCALARS[kind])
    else:
        kind, value = container(random, *sample(random, depth - 1))
    if random.random() < 0.05:
        return Any, random.choice(AWKWARD)
    if random.random() < 0.05:  # the value need not fit
        return kind, sample(random, min(depth, 1))[1]
    return random.choice([kind] * 6 + [Any, Optional[kind]]), value  # noqa: UP045


def container(random, kind, value):
    key_kind = random.choice([str, str, int, UUID, date, Colour])
    key = random.choice(SCALARS[key_kind])
    record = dataclasses.make_dataclass("Record", [("field", kind)])
    makers = [
        lambda: (random.choice([list[kind], Sequence[kind], list]), [value, value]),
        lambda: (tuple[kind, ...], (value,)),
        lambda: (deque[kind], deque([value])),
        lambda: (random.choice([set[key_kind], set]), {key}),
        lambda: (random.choice([dict[key_kind, kind], dict[Any, kind], dict]), {key: value}),
        lambda: (record, record(value)),
        lambda: model(kind, value),
    ]
    return random.choice(makers)()


def model(kind, value):
    made = pydantic.create_model("Model", field=(kind, ...))
    return made, made.model_construct(field=value)


def is_same(value, back):
    if isinstance(value, list | tuple) and isinstance(back, list | tuple):
        return len(value) == len(back) and all(map(is_same, value, back))
    if type(value) is type(back) is deque:
        return is_same([*value], [*back])
    if isinstance(value, dict) and isinstance(back, dict):
        return value.keys() == back.keys() and all(is_same(value[key], back[key]) for key in value)
    if dataclasses.is_dataclass(value) or isinstance(value, pydantic.BaseModel):
        # A model whose field was never validated comes back as its constructor would make it.
        return type(value) is type(back) and (
            is_same(value.field, back.field)
            or is_same(type(value)(field=value.field).field, back.field)
        )
    if isinstance(value, time) and isinstance(back, time):
        return value == back and (value.tzinfo is None) == (back.tzinfo is None)
    return value == back or (value != value and back != back)


def round_trip(kind, codec, value):
    values = Values(kind, codec, bytes_max=lambda: 1 << 20)
    return values.decode("", values.encode("", value))


@pytest.mark.heavy
@pytest.mark.parametrize("codec", ["msgpack", "json"])
@pytest.mark.parametrize("seed", range(scaled(2, 40)))
def test_a_value_reads_back_equal_or_is_refused(seed, codec):
    random, accepted = Random(seed), 0
    for _ in range(100):
        kind, value = sample(random, 3)
        for declared in kind, None:
            try:
                back = round_trip(declared, codec, value)
            except UsageError:
                continue
            assert is_same(value, back), (declared, value, back)
            accepted += 1
    assert accepted > 30


@pytest.mark.parametrize("codec", ["msgpack", "json"])
@pytest.mark.parametrize("kind", SCALARS)
def test_a_declared_type_is_accepted(kind, codec):
    for value in SCALARS[kind]:
        assert round_trip(dict[str, list[kind]], codec, {"a": [value]}) == {"a": [value]}


@pytest.mark.parametrize(
    ("kind", "codec", "value", "words"),
    [
        (dict, "msgpack", {"price": Decimal("9.90")}, "Decimal would come back as str"),
        (list, "msgpack", [{1}], "set would come back as list"),
        (str | UUID, "msgpack", UUID(int=7), "UUID would come back as str"),
        (None, "json", [{"a": {1: "one"}}], "keys must be strings"),
        (OrderedDict[str, int], "json", OrderedDict(b=1, a=2), "another order"),
        (Shop, "json", Shop(opens=time(9, tzinfo=BERLIN)), "lose its zone"),
    ],
)
def test_a_value_that_would_change_is_refused(kind, codec, value, words):
    with pytest.raises(UsageError, match=words):
        round_trip(kind, codec, value)


FIELDS = [  # a type, a value as people write it, and what validation makes of that
    (Colour, Colour.RED, Colour.RED),
    (Colour, "red", Colour.RED),
    (list[Colour], [Colour.RED], [Colour.RED]),
    (dict[Colour, Decimal], {"red": 0}, {Colour.RED: Decimal(0)}),
    (Decimal, "0.00", Decimal("0.00")),
    (Decimal | None, "9.90", Decimal("9.90")),
    (float, 0, 0.0),
    (set[str], [], set()),
    (frozenset[int], (2, 1, 2), frozenset({1, 2})),
    (tuple[Path, ...], ["a/b"], (Path("a/b"),)),
    (date, "2027-01-05", date(2027, 1, 5)),
    (timedelta, 30, timedelta(seconds=30)),
    (UUID, str(UUID(int=7)), UUID(int=7)),
    (Shop, {"opens": "09:00:00"}, Shop(opens=time(9))),
    (str, " Ann ", " Ann "),
    (list[str], [" Ann "], [" Ann "]),
]
OPTIONS = {
    "use_enum_values": True,
    "str_strip_whitespace": True,
    "str_to_lower": True,
    "validate_default": True,
    "validate_assignment": True,
    "populate_by_name": True,
    "from_attributes": True,
    "arbitrary_types_allowed": True,
    "revalidate_instances": "always",
    "extra": "forbid",
    "alias_generator": str.upper,
}


@pytest.mark.parametrize("codec", ["msgpack", "json"])
@pytest.mark.parametrize("seed", range(scaled(2, 40)))
def test_a_model_reads_back_as_its_validation_makes_it(seed, codec):
    random = Random(seed)
    for _ in range(25):
        config = dict(random.sample([*OPTIONS.items()], random.randrange(5)))
        fields = dict(zip("abc", random.sample(FIELDS, 3), strict=True))
        declared = {name: field[:2] for name, field in fields.items()}
        kind = pydantic.create_model("Model", __config__=config, **declared)
        value = kind()
        for name, (_, written, _) in fields.items():
            if random.random() < 0.5:
                setattr(value, name, written)
        valid = kind.model_validate({name: one[2] for name, one in fields.items()}, by_name=True)
        (back,) = round_trip(list[kind], codec, [value])
        assert dict(back) == dict(valid), (config, value)


@pytest.mark.parametrize(
    ("kind", "other"),
    [(Path, "a"), (Colour, "red"), (Sequence[int], [1]), (pydantic.HttpUrl, "https://a.example/")],
)
def test_the_type_of_another_field_does_not_refuse_an_assignment(kind, other):
    class Person(pydantic.BaseModel, str_to_lower=True, use_enum_values=True):
        function: kind
        name: str = ""

    person = Person(function=other)
    person.name = "Ann"
    assert round_trip(Person, "json", person) == Person(function=other, name="ann")


@pytest.mark.parametrize("strict", [False, True])
def test_a_default_that_its_type_rejects_reads_back_as_itself(strict):
    class Person(pydantic.BaseModel, strict=strict):
        age: int = None
        name: str = pydantic.Field("", min_length=1)
        credit: Decimal = "0.00"

    (back,) = round_trip(list[Person], "json", [Person()])
    assert back == Person(credit=Decimal(0))
    assert round_trip(Person, "json", Person(age=3, name="a")).age == 3


@pytest.mark.parametrize(
    ("kind", "change", "default", "given"),
    [
        (int, lambda n: n + 1, 0, {}),
        (Decimal, lambda n: n + 1, "0", {}),
        (str, lambda text: text.removeprefix("a"), "", {"field": "aab"}),
        (list[int], lambda items: items[1:], [], {"field": [1, 2]}),
        (Any, lambda same: same, Decimal(1), {}),
        (dict[str, Any], lambda same: same, {"a": Colour.RED}, {}),
    ],
)
def test_a_model_that_would_lose_something_is_refused(kind, change, default, given):
    field = Annotated[kind, pydantic.AfterValidator(change)], default
    made = pydantic.create_model("Model", field=field)
    with pytest.raises(UsageError, match="would come back"):
        round_trip(made, "msgpack", made(**given))


def test_equal_models_have_equal_encodings():
    kind = pydantic.RootModel[set[int]]
    encode = Values(kind, "msgpack", bytes_max=lambda: 1 << 20).encode
    assert encode("", kind([0, 8])) == encode("", kind([8, 0]))
