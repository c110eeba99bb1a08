"""Codecs: what goes in comes out, and what does not fit is said so, with the place."""

from __future__ import annotations

import dataclasses
import enum
import subprocess
import sys
import threading
from collections import Counter
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any, Generic, Literal, NamedTuple, NewType, TypedDict, TypeVar
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import attrs
import hypothesis.strategies as st
import pytest
import typing_extensions
from hypothesis import given

from folkmoot.core.errors import TooLarge, UsageError
from folkmoot.primitives.values.encoding import DecodeError, Values
from tests import ROOT


class Color(enum.Enum):
    RED = "red"


class Level(enum.IntEnum):
    LOW = 1


class Rank(enum.Enum):
    FIRST = 1


class Planet(enum.Enum):
    EARTH = (5.97e24, 6.37e6)


class Point(NamedTuple):
    x: int
    id: UUID


class Key(TypedDict):
    a: int


class Row(Key, total=False):
    id: UUID


UserId = NewType("UserId", int)


@dataclasses.dataclass
class Inner:
    numbers: list[int]
    blob: bytes = b""


@attrs.frozen
class Outer:
    name: str
    inner: Inner | None = None
    color: Color = Color.RED
    level: Level = Level.LOW
    ratio: float = 0.5
    tags: frozenset[str] = frozenset()
    pair: tuple[int, str] = (0, "")
    by_name: dict[str, Inner] = attrs.field(factory=dict)
    when: datetime | None = None
    day: date | None = None


@attrs.frozen
class Wider(Outer):
    more: int = 0


FULL = Outer(
    "a",
    Inner([1, 2], b"\xff\x00"),
    tags=frozenset("cab"),
    pair=(3, "x"),
    by_name={"k": Inner([])},
    when=datetime(2026, 1, 2, 3, 4, 5, 678901, UTC),
    day=date(2026, 1, 2),
)


def values(kind: Any = None, codec: Any = "msgpack", bytes_max: int = 10_000) -> Values[Any]:
    return Values(kind, codec, bytes_max=lambda: bytes_max, where="map 'm', key")


def plain(infinity: bool) -> st.SearchStrategy[Any]:
    return st.recursive(
        st.none()
        | st.booleans()
        | st.integers(-(1 << 63), (1 << 64) - 1)
        | st.floats(allow_nan=False, allow_infinity=infinity)
        | st.text(max_size=8),
        lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=3), inner),
        max_leaves=8,
    )


@pytest.mark.slow
@pytest.mark.parametrize("codec", ["msgpack", "json"])
def test_plain_data_comes_back(codec: str) -> None:
    both = values(codec=codec)

    @given(plain(infinity=codec == "msgpack"))
    def check(value: Any) -> None:
        assert both.decode("k", both.encode("k", value)) == value

    check()


@given(st.binary())
def test_bytes_are_stored_as_they_are(data: bytes) -> None:
    codec = values(codec="bytes")
    assert codec.encode("k", data) == data == codec.decode("k", data)


@pytest.mark.parametrize("codec", ["msgpack", "json"])
def test_classes_come_back_and_equal_values_are_equal_bytes(codec: str) -> None:
    typed = values(Outer, codec)
    for value in (FULL, Outer("b"), attrs.evolve(FULL, level=Level.LOW, ratio=2)):
        data = typed.encode("k", value)
        assert typed.decode("k", data) == value
    same = attrs.evolve(FULL, tags=frozenset("bca"))
    assert typed.encode("k", same) == typed.encode("k", FULL)
    many = typed.encode("k", Outer("d", tags=frozenset("hgfedcba")))
    assert values(codec=codec).decode("k", many)["tags"] == list("abcdefgh")
    assert type(typed.decode("k", typed.encode("k", Outer("c", ratio=2))).ratio) is float


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (int, 5),
        (str, "x"),
        (float, 1),
        (bytes, b"x"),
        (list[Inner], [Inner([1])]),
        (dict[str, int], {"a": 1}),
        (Color, Color.RED),
        (int | None, None),
        (Inner | None, Inner([])),
    ],
)
def test_types_other_than_classes_come_back(kind: Any, value: Any) -> None:
    typed = values(kind)
    assert typed.decode("k", typed.encode("k", value)) == value


ID = UUID(int=5)


@pytest.mark.heavy
@pytest.mark.parametrize("codec", ["msgpack", "json"])
@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (UUID, ID),
        (UUID | None, ID),
        (Decimal, Decimal("1.20")),
        (timedelta, timedelta(days=400, microseconds=1)),
        (datetime, datetime(2026, 1, 2, tzinfo=UTC)),
        (date, date(2026, 1, 2)),
        (time, time(3, 4, 5)),
        (Path, Path("/a/b")),
        (IPv4Address, IPv4Address("10.0.0.1")),
        (Color, Color.RED),
        (Planet, Planet.EARTH),
        (set[UUID], {ID}),
        (frozenset[Decimal], frozenset({Decimal(1), Decimal(2)})),
        (tuple[UUID, ...], (ID, ID)),
        (dict[UUID, date], {ID: date(2026, 1, 2)}),
        (dict[int, str], {1: "a", -2: "b"}),
        (dict[UserId, dict[Level, int]], {UserId(1): {Level.LOW: 2}}),
        (dict[float, int], {0.1: 1}),
        (dict[Rank, int], {Rank.FIRST: 1}),
        (Counter[int], Counter({7: 2})),
        (Point, Point(1, ID)),
        (Row, {"a": 1, "id": ID}),
        (Row, {"a": 1}),
        (Any, {"a": [1]}),
    ],
)
def test_common_types_come_back_by_themselves_and_as_fields(
    kind: Any, value: Any, codec: str
) -> None:
    """Reproduces dataclasses that were refused for a UUID, and dicts that were stored and lost."""
    job = dataclasses.make_dataclass("Job", [("field", kind)])
    for typed, whole in ((values(kind, codec), value), (values(job, codec), job(value))):
        back = typed.decode("k", typed.encode("k", whole))
        assert back == whole
        assert type(back) is type(whole)


@dataclasses.dataclass
class Node:
    children: list[Node]
    ratio: complex | None = None
    parts: dict[str, list[complex]] = dataclasses.field(default_factory=dict)


@pytest.mark.parametrize(
    ("kind", "why"),
    [
        (Node, r"field parts: <class 'complex'> has no form as plain data; use one that has"),
        (dict[str, Node], "field parts: <class 'complex'>"),
        (
            dataclasses.make_dataclass("Job", [("node", Node)]),
            r"field node.parts: <class 'complex'>",
        ),
        (dataclasses.make_dataclass("Job", [("n", object)]), "field n: <class 'object'>"),
    ],
)
def test_a_type_that_cannot_be_stored_is_refused_with_the_field(kind: Any, why: str) -> None:
    with pytest.raises(UsageError, match=why):
        values(kind)


@pytest.mark.parametrize("codec", ["msgpack", "json"])
@pytest.mark.parametrize(
    ("data", "why"),
    [
        ({"name": 5}, r"expected str @ \$.name"),
        ({"name": "a", "inner": {"numbers": ["1"]}}, r"@ \$.inner"),
        ({"name": "a", "by_name": {"k": {"numbers": [True]}}}, r"@ \$.by_name\['k'\].numbers\[0\]"),
        ({"name": "a", "ratio": "0.5"}, r"expected float @ \$.ratio"),
        ({"name": "a", "color": "blue"}, r"\$.color"),
        ({"name": "a", "level": 2}, r"\$.level"),
        ({}, "required field missing @ .*name"),
        ([], ""),
        ("text", ""),
        (7, ""),
        (None, ""),
    ],
)
def test_a_decode_error_names_the_key_and_the_mismatched_field(
    codec: str, data: Any, why: str
) -> None:
    stored = values(codec=codec).encode("k", data)
    with pytest.raises(DecodeError, match=rf"map 'm', key 'k': .* {codec} of Outer: .*{why}"):
        values(Outer, codec).decode("k", stored)


@attrs.frozen
class Defaults:
    name: str = ""
    inner: Inner | None = None


@pytest.mark.parametrize("codec", ["msgpack", "json"])
@pytest.mark.parametrize(
    ("kind", "data", "why"),
    [
        (Outer, '{"name": "a"}', "the whole value is a text, and an object with fields is needed"),
        (Defaults, "hello", "the whole value is a text, and an object"),
        (Defaults, {"inner": "hello"}, r"expected .*(Inner|Union).* @ \$\.inner "),
        (list[str], "hello", "the whole value is a text, and a list is needed"),
        (list[Inner], ["hello"], r"expected Inner @ \$\[0\]"),
        (dict[str, int], [1], "the whole value is a list, and an object"),
    ],
)
def test_a_text_is_neither_an_object_nor_a_list(codec: str, kind: Any, data: Any, why: str) -> None:
    """It was read as one of defaults or as a list of characters, or a field was said to be wrong:
    `folkmoot set jobs 1 '{"kind": "mail"}'` in a new map."""
    with pytest.raises(DecodeError, match=why):
        values(kind, codec).decode("k", values(codec=codec).encode("k", data))


@pytest.mark.parametrize("codec", ["msgpack", "json"])
def test_fields_of_a_typed_dict_may_be_read_only(codec: str) -> None:
    kind: Any = typing_extensions.TypedDict  # typing has ReadOnly from Python 3.13 on
    read_only, optional = typing_extensions.ReadOnly, typing_extensions.NotRequired
    coded = values(kind("Order", {"a": read_only[UUID], "b": read_only[optional[date]]}), codec)
    for value in ({"a": uuid4()}, {"a": uuid4(), "b": date(2026, 1, 2)}):
        assert coded.decode("k", coded.encode("k", value)) == value


def test_programs_of_two_versions_share_a_map() -> None:
    old, new = values(Outer), values(Wider)
    assert new.decode("k", old.encode("k", FULL)).more == 0
    assert old.decode("k", new.encode("k", Wider("a", more=5))) == Outer("a")


@pytest.mark.parametrize(
    ("kind", "value", "why"),
    [
        (Outer, Wider("a"), "exactly Outer is needed"),  # it would lose `more`, unnoticed
        (Outer, {"name": "a"}, "exactly Outer is needed"),
        (Outer, Outer(5), "field name: str is needed, not int"),  # type: ignore[arg-type]
        (Outer, Outer("a", Inner(["1"])), "field inner: int is needed"),  # type: ignore[list-item]
        (UUID, "abc", "UUID is needed, not str"),
        (timedelta, timedelta(days=400_000, microseconds=1), "cannot be told to the microsecond"),
        (Row, {}, "key 'a' is missing"),
        (Row, 5, "dict is needed, not int"),
        (int, True, "int is needed, not bool"),
        (int, 1.0, "int is needed, not float"),
        (int, 1 << 64, "out of range"),
        (dict[str, int], {"a": "b"}, "int is needed, not str"),
        (None, {1, 2}, "can not serialize 'set'"),
        (None, object(), "can not serialize 'object'"),
        (None, {1: 2}, "keys of a dict are str or bytes"),
        (None, "\ud800", "surrogates"),
    ],
)
def test_an_unencodable_value_is_refused_with_its_key_and_type(
    kind: Any, value: Any, why: str
) -> None:
    place = f"^map 'm', key 'k': codec .* cannot encode this {type(value).__name__}: .*"
    with pytest.raises(UsageError, match=place + why):
        values(kind).encode("k", value)


@attrs.frozen
class Name:
    name: str


@attrs.frozen
class FullName(Name):
    family: str = ""


@pytest.mark.heavy
@pytest.mark.parametrize("codec", ["msgpack", "json"])
@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (Name, FullName("a", "b")),
        (Name | None, FullName("a", "b")),
        (list[Name], [Name("a"), FullName("a", "b")]),
        (frozenset[Name], frozenset({FullName("a", "b")})),
        (dict[str, Name], {"k": FullName("a", "b")}),
        (list[str], "abc"),
        (set[str], "abc"),
        (list[str], {"a": 1}),
        (list[int], b"abc"),
        (tuple[int, int], (1, 2, 3)),
        (Point, (1, ID, 2)),
        (Literal["a"], "b"),
        (Color, Rank.FIRST),
        (Rank, Level.LOW),
        (int, Color.RED),
        (Path, 5),
        (datetime, date(2026, 1, 2)),
        (date, datetime(2026, 1, 2, 3, tzinfo=UTC)),
        (dict[int | None, int], {1: 1}),
        (Any, {1: 2}),
    ],
)
def test_a_value_that_would_not_read_back_equal_is_refused(
    kind: Any, value: Any, codec: str
) -> None:
    """Reproduces values that were stored, and then were others, or could not be read."""
    job = dataclasses.make_dataclass("Job", [("part", kind)])
    with pytest.raises(UsageError, match="part"):
        values(job, codec).encode("k", job(value))
    if kind is not Any or codec == "json":
        with pytest.raises(UsageError, match="cannot encode"):
            values(kind, codec).encode("k", value)


@pytest.mark.parametrize("codec", ["msgpack", "json"])
@pytest.mark.parametrize(
    ("kind", "value", "back"),
    [
        (list[int], (1, 2), [1, 2]),
        (
            datetime,  # in the repeated hour, which equals no time of another zone
            datetime(2026, 10, 25, 2, 30, tzinfo=ZoneInfo("Europe/Berlin")),
            datetime(2026, 10, 25, 0, 30, tzinfo=UTC),
        ),
    ],
)
def test_another_form_that_loses_nothing_is_taken(
    kind: Any, value: Any, back: Any, codec: str
) -> None:
    job = dataclasses.make_dataclass("Job", [("part", kind)])
    typed = values(job, codec)
    assert typed.decode("k", typed.encode("k", job(value))) == job(back)


@pytest.mark.parametrize("codec", ["msgpack", "json"])
@pytest.mark.parametrize(
    ("kind", "value"),
    [(set[int], [2, 1]), (str, Color.RED), (Any, {ID}), (Any, Name("n")), (Any, {ID: Level.LOW})],
)
def test_another_form_that_is_not_equal_is_refused(kind: Any, value: Any, codec: str) -> None:
    job = dataclasses.make_dataclass("Job", [("part", kind)])
    with pytest.raises(UsageError, match="would come back as"):
        values(job, codec).encode("k", job(value))


T = TypeVar("T")


@dataclasses.dataclass(frozen=True)
class Ticket:
    name: str
    id: UUID = dataclasses.field(init=False, default_factory=uuid4)
    cache: Any = dataclasses.field(init=False, compare=False, default_factory=object)


@attrs.define
class Attempts(Generic[T]):
    _seen: list[T] = attrs.field(init=False, factory=list)
    before: Attempts[T] | None = attrs.field(init=False, default=None)
    unset: int = attrs.field(init=False)
    guard: threading.Event = attrs.field(init=False, factory=threading.Event)


@pytest.mark.parametrize("codec", ["msgpack", "json"])
def test_fields_that_init_does_not_take_are_stored(codec: str) -> None:
    """Reproduces an id that was another one at each read."""
    tickets, ticket = values(list[Ticket], codec), Ticket("a")
    assert tickets.decode("k", tickets.encode("k", [ticket])) == [ticket]
    without = values(codec=codec).encode("k", [{"name": "a"}])  # as 0.1.0 has written it
    assert tickets.decode("k", without)[0].id != ticket.id

    typed, attempts = values(Attempts[UUID], codec), Attempts[UUID]()
    attempts.before = Attempts()
    attempts.before._seen.append(ID)
    back = typed.decode("k", typed.encode("k", attempts))
    assert back.before._seen == [ID]
    assert back.guard is not attempts.guard
    assert not hasattr(back, "unset")


@pytest.mark.parametrize("value", [float("inf"), b"x", {1}])
def test_json_takes_what_json_has(value: Any) -> None:
    with pytest.raises(UsageError, match="codec json"):
        values(codec="json").encode("k", value)


@given(st.binary(max_size=20))
def test_any_bytes_are_decoded_or_refused_in_the_one_way(data: bytes) -> None:
    for codec in (values(), values(codec="json"), values(Outer), values(Outer, "json")):
        try:
            codec.decode("k", data)
        except DecodeError as error:
            assert str(error).startswith("map 'm', key 'k': ")  # noqa: PT017  # or it is fine


def test_a_value_may_have_so_many_bytes() -> None:
    codec = values(codec="bytes", bytes_max=100)
    assert codec.encode("k", bytes(100)) == bytes(100)
    with pytest.raises(TooLarge, match="map 'm', key 'k': a value of 101 bytes; 100 are allowed"):
        codec.encode("k", bytes(101))


def test_a_codec_of_ones_own() -> None:
    class Upper:
        def encode(self, value: str) -> bytes:
            return value.upper().encode()

        def decode(self, data: bytes) -> str:
            return data.decode("ascii")

    codec = values(codec=Upper())
    assert codec.name == "Upper"
    assert codec.decode("k", codec.encode("k", "x")) == "X"
    with pytest.raises(UsageError, match=r"codec Upper cannot encode this int: .*AttributeError"):
        codec.encode("k", 5)
    with pytest.raises(DecodeError, match=r"with codec Upper: .*UnicodeDecodeError"):
        codec.decode("k", b"\xff")

    class Text(Upper):
        def encode(self, value: str) -> Any:
            return value

    with pytest.raises(UsageError, match="codec Text encodes into str, not bytes"):
        values(codec=Text()).encode("k", "x")


@pytest.mark.parametrize(
    ("kind", "codec", "why"),
    [
        (None, "pickle", 'codec=\'pickle\': "msgpack", "json", "bytes" or an object'),
        (None, 5, "codec=5"),
        (None, None, "codec=None"),
        (int, "bytes", 'codec="bytes" stores bytes, not int'),
        (object, "msgpack", "type=<class 'object'> cannot be stored"),
        (complex, "json", "type=<class 'complex'> cannot be stored"),
    ],
)
def test_a_wrong_choice_is_refused_at_once(kind: Any, codec: Any, why: str) -> None:
    with pytest.raises(UsageError, match=why):
        values(kind, codec)


@pytest.mark.heavy
def test_data_names_no_class_and_brings_none_in() -> None:
    """Decoding imports nothing; cattrs is loaded only for `type=`."""
    script = (
        "import sys; from folkmoot.primitives.values.encoding import Values;"
        "v = Values(bytes_max=lambda: 99, where='m');"
        "v.decode('k', v.encode('k', {'__class__': 'os.system', 'py/object': 'x'}));"
        "assert 'cattrs' not in sys.modules;"
        "Values(int, bytes_max=lambda: 99); assert 'cattrs' in sys.modules"
    )
    subprocess.run([sys.executable, "-c", script], cwd=ROOT, check=True)


@dataclasses.dataclass
class Comment:
    text: str
    seen: int = dataclasses.field(default=0, compare=False)

    def __post_init__(self) -> None:
        self.text, self.seen = self.text.replace("&", "&amp;"), self.seen + 1


def test_a_value_that_its_class_changes_at_each_read_is_refused() -> None:
    values = Values[Any](Comment, bytes_max=lambda: 100)
    assert values.decode("k", values.encode("k", Comment("a"))) == Comment("a")
    with pytest.raises(UsageError, match=r"text: this str would come back as another"):
        values.encode("k", Comment("a&b"))


@pytest.mark.parametrize(
    "value",
    [Decimal("NaN"), datetime(2026, 10, 25, 2, 30, tzinfo=ZoneInfo("Europe/Berlin"))],
)
def test_a_value_that_equals_nothing_is_stored(value: object) -> None:
    Values[Any](type(value), bytes_max=lambda: 100).encode("k", value)


def test_a_time_that_would_lose_its_zone_is_refused() -> None:
    with pytest.raises(UsageError, match="would lose its zone"):
        Values[Any](time, bytes_max=lambda: 100).encode("k", time(9, tzinfo=ZoneInfo("CET")))


@pytest.mark.parametrize("make", [dataclasses.dataclass, attrs.define])
def test_quoted_names_inside_other_types_are_resolved(make: Any) -> None:
    fields = {"__annotations__": {"many": list["Comment"]}, "__module__": __name__}
    thread = make(type("Thread", (), fields))
    values, value = Values[Any](list[thread], bytes_max=lambda: 100), [thread([Comment("a")])]  # type: ignore[valid-type]
    assert values.decode("k", values.encode("k", value)) == value


def test_a_class_that_names_an_unknown_type_is_refused_with_that_reason() -> None:
    order = dataclasses.make_dataclass("Order", [("lines", "list[Nowhere]")])
    with pytest.raises(UsageError, match="names a type that its module does not define"):
        Values(order, bytes_max=lambda: 100)
