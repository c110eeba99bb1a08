"""Models, enums, NumPy scalars, NaN, deep nesting and unknown fields."""

import enum
import math
from dataclasses import dataclass, make_dataclass
from datetime import UTC, datetime
from typing import Annotated, Any, Generic, Literal, TypeVar

import pytest
from pydantic import BaseModel, Field, RootModel, SecretStr, computed_field

import folkmoot.sync
from folkmoot import DecodeError, UsageError
from folkmoot.core.protocol.codec import pack
from folkmoot.primitives.coordination._assignment import Assignment
from folkmoot.primitives.values.encoding import Values

np = pytest.importorskip("numpy")

T = TypeVar("T")
Color = enum.Enum("Color", {"RED": "red", "PATH": "/red"}, type=str)
Step = enum.IntEnum("Step", {"TWO": 2})


class Cat(BaseModel, strict=True, extra="forbid"):
    kind: Literal["cat"] = "cat"
    born_at: datetime = Field(validation_alias="bornAt", serialization_alias="born")

    @computed_field
    def year(self) -> int:
        return self.born_at.year


class Dog(BaseModel):
    kind: Literal["dog"] = "dog"
    tags: set[int] = set()


class Puppy(Dog):
    age: int = 0


class Box(BaseModel, Generic[T], extra="allow"):
    item: T


@dataclass
class Home:
    pet: Cat | Dog | None


CAT = Cat(bornAt=datetime(2020, 1, 1, tzinfo=UTC))


@pytest.fixture
def cluster():
    with folkmoot.sync.open("memory://") as opened:
        yield opened


def values(kind=None, codec="msgpack"):
    return Values(kind, codec, bytes_max=lambda: 1 << 20)


def round_trip(value, kind=None, codec="msgpack"):
    both = values(kind, codec)
    return both.decode("", both.encode("", value))


def nested(depth):
    value = 1
    for level in range(depth):
        value = [value] if level % 2 else {"child": value}
    return value


@pytest.mark.heavy
@pytest.mark.parametrize("codec", ["msgpack", "json"])
@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (Cat, CAT),
        (Home, Home(CAT)),
        (Home, Home(None)),
        (dict[int, Dog], {1: Dog(tags={1, 2})}),
        (Annotated[Cat | Dog, Field(discriminator="kind")], Dog()),
        (Box[bytes], Box[bytes](item=b"a", extra=1)),
        (list[Box[int]], [Box(item=1)]),
        (RootModel[list[int]], RootModel[list[int]]([1])),
        (Box[Color], Box[Color](item=Color.RED)),
        (int, Step.TWO),
        (str, Color.RED),
        (bool, np.True_),
        (list[float], [np.float32(1.5), np.int8(1)]),
        (None, {Color.RED: [np.uint64(2**64 - 1), np.float16(0.5), np.False_]}),
        (None, nested(64)),
        (list[Any], nested(64)),
        (dict[str, Any], {"a": np.int64(1)}),
    ],
)
def test_round_trip(kind, value, codec):
    assert round_trip(value, kind, codec) == value


@pytest.mark.parametrize(
    ("kind", "value", "message"),
    [
        (Dog, Puppy(), "Puppy would come back as Dog"),
        (Dog, {}, "Dog is needed"),
        (Box[SecretStr], Box[SecretStr](item="password"), "masked"),
        (Any, Box[SecretStr](item="password"), "would come back as dict"),
        (Box[int], Box[int].model_construct(item="x"), "read back"),
        (int, np.True_, "int is needed"),
        (None, np.datetime64(1, "ns"), "datetime64"),
        (None, np.timedelta64(1, "ns"), "timedelta64"),
        (None, {1: math.nan}, "keys"),
        (None, nested(65), "more than 64 deep"),
    ],
)
def test_lossy_values_are_rejected(kind, value, message):
    with pytest.raises(UsageError, match=message):
        values(kind).encode("", value)


def test_nan():
    for kind in None, float:
        assert math.isnan(round_trip(np.float32("nan"), kind))
    assert math.isnan(round_trip(Box[float](item=math.nan), Box[float]).item)
    with pytest.raises(UsageError, match="JSON"):
        round_trip(math.nan, codec="json")


def test_limits():
    cycle = []
    cycle.append(cycle)
    with pytest.raises(UsageError, match="more than 64 deep"):
        round_trip(cycle)
    for data in b"\x91" * 65 + b"\x01", b"\xdd\x00\xff\xff\xff" * 60:
        with pytest.raises(DecodeError):
            values().decode("", data)
    for value in math.nan, nested(9):
        with pytest.raises(UsageError):
            pack(value)


def test_equal_models_compare_equal():
    essence = values(Dog).essence
    assert essence(pack({"tags": [0, 8]})) == essence(pack({"kind": "dog", "tags": [8, 0]}))
    assert essence(pack({"tags": [0]})) != essence(pack({"tags": [8]}))


@pytest.mark.parametrize(("key", "two"), [(Color.RED, Step.TWO), (np.str_("red"), np.uint8(2))])
def test_keys_and_counts(cluster, key, two):
    data = cluster.map(key)
    data.set(key, 1, ttl=np.float32(60))
    assert data.get("red", at_least=two) == 1
    assert list(data.items(prefix=key, limit=two)) == [("red", 1)]
    assert cluster.counter("counter").add(two) == 2
    assert cluster.counter_map("counters").add(key, two) == 2
    cluster.multi_map("multi").put(key, key)
    assert list(cluster.multi_map("multi").get("red")) == ["red"]
    cluster.tree("tree").create(Color.PATH, 1)
    assert cluster.tree("tree").get("/red") == 1
    assert len(cluster.id_generator("ids").block(np.uint8(255))) == 255


def test_modify_drops_unknown_fields_only_on_request(cluster):
    old = make_dataclass("Old", [("visits", int)])
    for open_resource, name, key in (cluster.map, "m", ["k"]), (cluster.value, "v", []):
        raw, typed = open_resource(name), open_resource(name, old)
        typed.modify(*key, lambda _: old(0), keep_unknown=True)
        raw.set(*key, {"visits": 1, "credit": 50})
        typed.modify(*key, lambda user: old(user.visits + 1))
        assert raw.get(*key) == {"visits": 2, "credit": 50}
        typed.modify(*key, lambda user: user, keep_unknown=False)
        assert raw.get(*key) == {"visits": 2}


class LineModel(BaseModel):
    n: int


@pytest.mark.parametrize("codec", ["msgpack", "json"])
@pytest.mark.parametrize("line", [make_dataclass("Line", [("n", int)]), LineModel])
def test_unknown_fields_stay_with_their_record(line, codec):
    def merge(kind, stored, new):
        raw, typed = values(None, codec), values(kind, codec)
        return raw.decode("", typed.keep_unknown("", raw.encode("", stored), typed.encode("", new)))

    a, b = {"n": 1, "x": "a"}, {"n": 2, "x": "b"}
    assert merge(dict[str, line], {"a": a, "b": b}, {"a": line(n=5)}) == {"a": {"n": 5, "x": "a"}}
    assert merge(list[line], [a, b], [line(n=3), line(n=2), line(n=1)]) == [{"n": 3}, b, a]
    assert merge(list[line], [a, b], [line(n=2)]) == [b]
    assert merge(list[line], [a, b], [line(n=2), line(n=3)]) == [b, {"n": 3}]
    with pytest.raises(UsageError, match="replaced by a new object"):
        merge(list[line], [a, b], [line(n=3), line(n=2)])


def test_groups_assign_an_enum_key_like_its_string():
    names = [f"member{number}" for number in range(100)]
    assert Assignment(names, [Color.RED]).finish() == Assignment(names, ["red"]).finish()
