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
from typing import Any, Optional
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
        return type(value) is type(back) and is_same(value.field, back.field)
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
