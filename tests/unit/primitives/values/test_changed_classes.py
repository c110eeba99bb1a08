"""The table under "Changing a class" in the page on serialization, and pydantic's aliases."""

import dataclasses
import enum
import itertools
import json
import math
import uuid
from collections import OrderedDict, defaultdict, deque
from collections.abc import Sequence
from decimal import Decimal
from typing import Annotated, Generic, Literal, NamedTuple, TypeVar

import attrs
import pydantic
import pytest
from pydantic import AliasChoices, AliasPath, BaseModel, Field
from typing_extensions import TypedDict

import folkmoot
from folkmoot.primitives.values.encoding import Values

codecs = pytest.mark.parametrize("codec", ["msgpack", "json"])
REQUIRED, ERROR = ..., folkmoot.DecodeError
Two, Three = enum.StrEnum("Two", "a b"), enum.StrEnum("Three", "a b c")
T = TypeVar("T")


def values(kind, codec="msgpack"):
    return Values(kind, codec, bytes_max=lambda: 1 << 20)


def read(kind, stored, codec="msgpack"):
    return values(kind, codec).decode("", values(None, codec).encode("", stored))


class Version(NamedTuple):
    """The changing field of a class, and the value that this version writes to it."""

    name: str
    type: object
    value: object
    default: object = REQUIRED


def declare(library, field):
    body = {"__annotations__": {"id": int}}
    if field:
        body["__annotations__"][field.name] = field.type
        body |= {} if field.default is REQUIRED else {field.name: field.default}
    if library == "pydantic":
        return type("Order", (BaseModel,), body)
    return (attrs.define if library == "attrs" else dataclasses.dataclass)(type("Order", (), body))


# The old and the new field, what new code reads from old data, and what old code reads from new.
CHANGES = {
    "add with a default": (None, Version("n", int, 5, 0), 0, None),
    "add without a default": (None, Version("n", int, 5), ERROR, None),
    "remove with a default": (Version("n", int, 5, 0), None, None, 0),
    "remove without a default": (Version("n", int, 5), None, None, ERROR),
    "rename with a default": (Version("n", int, 5, 0), Version("m", int, 6, 0), 0, 0),
    "rename without a default": (Version("n", int, 5), Version("m", int, 6), ERROR, ERROR),
    "add an unused member": (Version("n", Two, Two.a), Version("n", Three, Three.b), "a", "b"),
    "use a new member": (Version("n", Two, Two.a), Version("n", Three, Three.c), "a", ERROR),
    "use a new literal": (Version("n", Literal[1], 1), Version("n", Literal[1, 2], 2), 1, ERROR),
    "allow None": (Version("n", int, 5), Version("n", int | None, None), 5, ERROR),
    "int to float": (Version("n", int, 5), Version("n", float, 0.5), 5.0, ERROR),
    "int to whole float": (Version("n", int, 5), Version("n", float, 6.0), 5.0, {"pydantic": 6}),
    "int to str": (Version("n", int, 5), Version("n", str, "x"), ERROR, ERROR),
    "int to digits": (Version("n", int, 5), Version("n", str, "6"), ERROR, {"pydantic": 6}),
}


@pytest.mark.heavy
@codecs
@pytest.mark.parametrize("direction", ["upgrade", "rollback"])
@pytest.mark.parametrize("library", ["pydantic", "attrs", "dataclasses"])
@pytest.mark.parametrize("change", CHANGES)
def test_a_changed_class_reads_as_the_manual_says(change, library, direction, codec):
    old, new, forward, backward = CHANGES[change]
    writer, reader, wanted = (old, new, forward) if direction == "upgrade" else (new, old, backward)
    wanted = wanted.get(library, ERROR) if isinstance(wanted, dict) else wanted
    written, kind = declare(library, writer), declare(library, reader)
    value = written(id=1, **{writer.name: writer.value} if writer else {})
    data = values(written, codec).encode("", value)
    if wanted is ERROR:
        with pytest.raises(ERROR):
            values(kind, codec).decode("", data)
    else:
        expected = kind(id=1, **{reader.name: wanted} if reader else {})
        assert values(kind, codec).decode("", data) == expected


class Old(BaseModel):
    paid: bool = Field(False, validation_alias=AliasChoices("paid", "is_paid"))


class New(BaseModel, frozen=True):
    is_paid: bool = Field(False, validation_alias=AliasChoices("is_paid", "paid"))


@codecs
async def test_both_releases_see_each_others_writes_during_a_rename(codec):
    async with folkmoot.open("memory://") as cluster:
        old, new = (cluster.map("orders", kind, codec=codec) for kind in (Old, New))
        await old.set("1", Old(paid=True))
        assert (await new.get("1")).is_paid
        assert await new.replace("1", New(is_paid=True), if_value=New(is_paid=True))
        assert (await old.get("1")).paid
        await old.modify("1", lambda _: Old(paid=False), keep_unknown=True)
        assert not (await new.get("1")).is_paid


@pytest.mark.parametrize("extra", ["ignore", "forbid", "allow"])
@pytest.mark.parametrize(
    ("options", "config", "stored"),
    [
        ({"alias": "old"}, {}, {"old": 5}),
        ({"validation_alias": "old"}, {"defer_build": True}, {"old": 5}),
        ({"validation_alias": AliasChoices("older", "old")}, {"strict": True}, {"old": 5}),
        ({"validation_alias": AliasPath("old", "all", -1)}, {}, {"old": {"all": [4, 5]}}),
        ({}, {"alias_generator": str.upper}, {"N": 5}),
    ],
)
def test_an_absent_field_takes_any_form_of_alias(options, config, stored, extra):
    class Model(BaseModel, extra=extra, **config):
        n: int = Field(**options)

    assert read(Model, stored).n == 5
    assert read(Model, {"n": 6}).n == 6


class Box(BaseModel, Generic[T]):
    item: T


class Pair(NamedTuple):
    number: int
    order: New


class Keyed(TypedDict):
    order: New


@dataclasses.dataclass
class Plain:
    order: New


@pydantic.dataclasses.dataclass
class Validated:
    is_paid: bool = Field(False, validation_alias=AliasChoices("is_paid", "paid"))


PLACES = [
    *((kind, lambda one: one) for kind in (New, New | None, int | New, Validated)),
    *((kind[New], lambda one: [one]) for kind in (list, frozenset, deque, Sequence)),
    *((kind[str, New], lambda one: {"a": one}) for kind in (dict, OrderedDict)),
    *((kind, lambda one: [1, one]) for kind in (tuple[int, New], Pair)),
    *((kind, lambda one: {"order": one}) for kind in (Keyed, Plain)),
    (defaultdict[str, list[New]], lambda one: {"a": [one]}),
    (tuple[New, ...], lambda one: [one, one]),
    (pydantic.RootModel[list[New]], lambda one: [one]),
    (Annotated[New, pydantic.AfterValidator(lambda one: one)], lambda one: one),
]


@pytest.mark.heavy
@codecs
@pytest.mark.parametrize(("kind", "place"), PLACES)
def test_a_stored_name_wins_over_an_alias_at_any_depth(kind, place, codec):
    for outer, wrap in (kind, place), (Box[kind], lambda one: {"item": place(one)}):
        paid, unpaid = (read(outer, wrap({"is_paid": one}), codec) for one in (True, False))
        assert paid != unpaid
        assert read(outer, wrap({"paid": True}), codec) == paid
        assert read(outer, wrap({"paid": True, "is_paid": False}), codec) == unpaid


def test_an_alias_never_takes_another_fields_value():
    class Model(BaseModel):
        id: int = Field(0, alias="_id")
        remote_id: int = Field(0, alias="id")
        notes: dict[str, int]

    stored = {"id": 1, "notes": {"_id": 2}}
    assert read(Model, stored).model_dump() == stored | {"remote_id": 0}


def test_an_alias_does_not_change_the_member_of_a_union():
    class Other(BaseModel):
        paid: bool = False

    assert read(New | Other, {"paid": True}) == Other(paid=True)


@pytest.mark.parametrize("discriminator", [None, "kind"])
def test_only_the_stored_member_of_a_union_is_renamed(discriminator):
    class Sale(New):
        kind: Literal["sale"] = "sale"

    class Refund(BaseModel):
        kind: Literal["refund"] = "refund"
        paid: bool = False

    kind = Annotated[Refund | Sale, Field(discriminator=discriminator)]
    assert read(kind, {"kind": "sale", "paid": True}) == Sale(is_paid=True)
    assert read(kind, {"kind": "refund", "paid": True}) == Refund(paid=True)


class Left(New):
    side: Literal["left"]
    below: "Annotated[Left | Right, Field(discriminator='side')] | None"


class Right(Left):
    side: Literal["right"]


def test_a_deep_recursive_union_is_renamed():
    stored = None
    for _ in range(40):
        stored = {"side": "left", "paid": True, "below": stored}
    assert repr(read(Left, stored)).count("is_paid=True") == 40


@pytest.mark.parametrize("mode", ["before", "wrap"])
@pytest.mark.parametrize("target", ["cents", "price"])
def test_a_validator_migrates_a_value_before_aliases_apply(mode, target):
    def migrate(data):
        return data if "cents" in data else data | {target: 100 * data["price"]}

    function = {"before": lambda _, data: migrate(data), "wrap": lambda _, x, go: go(migrate(x))}

    class Model(New):
        cents: int = Field(0, validation_alias=AliasChoices("cents", "price"))
        _migrate = pydantic.model_validator(mode=mode)(classmethod(function[mode]))

    assert read(Model, {"price": 3}).cents == 300
    assert read(Model, {"price": 3, "paid": True}).model_dump() == {"is_paid": True, "cents": 300}


def from_cents(data):
    """An idempotent conversion, which tells a stored price from a converted one by its type."""
    price = data["price"]
    return data if isinstance(price, Decimal) else data | {"price": Decimal(price) / 100}


def with_status(data):
    """Derive a value from the renamed field, under its new name only."""
    return data | {"status": "paid" if data.get("is_paid") else "open"}


@pytest.mark.parametrize("mode", ["before", "wrap"])
@pytest.mark.parametrize(
    ("convert", "stored", "is_renamed"),
    [
        (from_cents, {"price": 1999, "paid": True}, True),
        (from_cents, {"price": 1999, "paid": True, "weight": math.nan}, True),
        (lambda data: {"id": uuid.uuid4()} | data, {"price": "19.99", "paid": True}, True),
        (lambda x: from_cents(x) | {"id": uuid.uuid4()}, {"price": 1999, "paid": True}, True),
        (lambda data: data.get("v1", data), {"v1": {"price": "19.99", "paid": True}}, True),
        (lambda x: from_cents(x.get("v1", x)), {"v1": {"price": 1999, "paid": True}}, False),
        (lambda x: from_cents(x) if "paid" in x else x, {"price": 1999, "paid": True}, True),
        (lambda data: data | {"raw": data}, {"price": "19.99", "paid": True}, True),
        (lambda x: with_status(from_cents(x)), {"price": 1999, "paid": True}, True),
        (lambda x: x | {"status": x["is_paid"]}, {"price": "19.99", "paid": True}, True),
        (lambda x: with_status(x.get("v1", x)), {"v1": {"price": "19.99", "paid": True}}, True),
        (
            lambda x: with_status(x if "is_paid" in x else from_cents(x)),
            {"price": 1999, "paid": True},
            True,
        ),
    ],
)
def test_renaming_a_field_never_changes_another(mode, convert, stored, is_renamed):
    function = {"before": lambda _, data: convert(data), "wrap": lambda _, x, go: go(convert(x))}

    class Model(New):
        price: Decimal
        _convert = pydantic.model_validator(mode=mode)(classmethod(function[mode]))

    # pydantic 2.11 follows aliases by itself behind a "wrap" validator.
    if is_renamed or Model.model_validate(stored, by_alias=False, by_name=True).is_paid:
        for found in read(Model, stored), read(Box[Model | int], {"item": stored}).item:
            assert (found.price, found.is_paid) == (Decimal("19.99"), True)
    else:
        assert_alias_is_refused(Model, stored)
        assert_alias_is_refused(Box[Model | int], {"item": stored})


@pytest.mark.parametrize("is_stamp_nested", [False, True])
def test_a_validator_can_move_a_renamed_field_and_add_a_changing_value(is_stamp_nested):
    clock = itertools.count(1, 0.001)

    def upgrade(data):
        order = data.get("order") or {"paid": data["paid"]}
        stamp = {"read_at": next(clock)}
        result = {"order": order | stamp} if is_stamp_nested else {"order": order} | stamp
        return result | {"expires": data["expires"] + next(clock)}

    class Model(BaseModel):
        order: New
        expires: float
        _upgrade = pydantic.model_validator(mode="before")(upgrade)

    found = read(Model, {"paid": True, "expires": 10})
    assert (found.order.is_paid, int(found.expires)) == (True, 11)


@pytest.mark.parametrize(
    ("convert", "is_renamed"),
    [
        (lambda data: {"paid": data["PAID"]}, False),
        (lambda data: {key.lower(): one for key, one in data.items()}, False),
        (lambda data: {"is_paid": data["PAID"]}, True),
    ],
)
def test_a_validator_must_move_a_key_to_the_name_and_not_the_alias(convert, is_renamed):
    class Model(New):
        _convert = pydantic.model_validator(mode="before")(convert)

    if is_renamed:
        assert read(Model, {"PAID": True}).is_paid
    else:
        assert_alias_is_refused(Model, {"PAID": True})


def assert_alias_is_refused(kind, stored):
    with pytest.raises(ERROR, match="is_paid is stored under its alias"):
        read(kind, stored)


class Extras(BaseModel, extra="allow"):
    __pydantic_extra__: dict[str, New]


class Parsed(New):
    _parse = pydantic.model_validator(mode="before")(
        lambda data: json.loads(data) if isinstance(data, str) else data
    )


class Former(BaseModel):
    paid: bool = False


Tagged = Annotated[
    Annotated[New, pydantic.Tag("new")] | Annotated[Former, pydantic.Tag("former")],
    pydantic.Discriminator(lambda _: "new"),
]


@pytest.mark.parametrize(
    ("kind", "place"),
    [
        (Annotated[New | dict, Field(union_mode="left_to_right")], lambda one: one),
        (pydantic.Json[New], json.dumps),
        (pydantic.Json[frozenset[New]], lambda one: json.dumps([one])),
        (pydantic.Json[Validated], json.dumps),
        (Parsed, json.dumps),
        (Extras, lambda one: {"order": one}),
        (Tagged, lambda one: one),
    ],
)
def test_a_field_never_takes_its_default_in_place_of_a_value_under_its_alias(kind, place):
    assert_alias_is_refused(Box[kind], {"item": place({"paid": True})})
    for stored in {"is_paid": True}, {"is_paid": False, "paid": True}, {}:
        found = read(Box[kind], {"item": place(stored)})
        assert f"is_paid={stored.get('is_paid', False)}" in repr(found)


def test_a_deep_recursive_model_with_a_validator_is_renamed():
    class Part(New):
        price: Decimal
        below: "Part | None"
        _convert = pydantic.model_validator(mode="before")(from_cents)

    stored = None
    for _ in range(40):
        stored = {"price": 1999, "paid": True, "below": stored}
    assert repr(read(Part, stored)).count("is_paid=True, price=Decimal('19.99')") == 40


@pytest.mark.parametrize("lookalike", [{"type": "union", "choices": 3}, {"type": "typed-dict"}])
def test_a_default_or_example_may_resemble_a_schema(lookalike):
    class Model(BaseModel):
        form: dict = Field(lookalike, examples=[lookalike], json_schema_extra=lookalike)
        default: New

    assert read(Model, {"default": {"paid": True}}) == Model(default=New(is_paid=True))


def test_a_union_is_validated_with_its_models_configuration():
    class Model(BaseModel, regex_engine="python-re"):
        item: Annotated[str, Field(pattern="(?=a)")] | New

    assert read(Model, {"item": {"paid": True}}).item.is_paid


def test_a_model_can_switch_its_own_aliases_off():
    class Model(New, validate_by_alias=False, validate_by_name=True):
        inner: New

    found = read(Model, {"paid": True, "inner": {"paid": True}})
    assert (found.is_paid, found.inner.is_paid) == (False, True)
