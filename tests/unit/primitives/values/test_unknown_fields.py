"""By default, `modify()` keeps the stored fields that its class does not know."""

import itertools
import json
from dataclasses import dataclass, field, replace

import pydantic
import pytest

import folkmoot

TICKS = itertools.count()


@dataclass
class Old:
    logins: int


@dataclass
class Stamped(Old):
    loaded: int = field(default=0, compare=False)

    def __post_init__(self):
        self.loaded = next(TICKS)


class Renamed(pydantic.BaseModel):
    is_paid: bool = False

    @pydantic.model_validator(mode="before")
    @classmethod
    def move(cls, data):
        if "paid" in data:
            data["is_paid"] = data.pop("paid")
        return data


class Pruned(pydantic.BaseModel):
    stock: dict[str, int]

    @pydantic.field_validator("stock")
    @classmethod
    def prune(cls, stock):
        return {name: count for name, count in stock.items() if count}


async def after(stored, kind, function, **options):
    async with folkmoot.open("memory://") as cluster:
        await cluster.value("v").set(stored)
        await cluster.value("v", kind).modify(function, **options)
        return await cluster.value("v").get()


def log_in(old):
    return replace(old, logins=old.logins + 1)


@pytest.mark.parametrize("kind", [Old, Stamped])
async def test_a_newer_field_is_kept(kind):
    found = await after({"logins": 1, "email": "a"}, kind, log_in)
    assert (found["logins"], found["email"]) == (2, "a")


async def test_a_removed_field_can_be_dropped():
    found = await after({"logins": 1, "email": "a"}, Old, log_in, keep_unknown=False)
    assert found == {"logins": 2}


@pytest.mark.parametrize("paid", [False, True])
async def test_a_key_that_a_validator_moves_is_not_restored(paid):
    stored = {"paid": paid, "note": "a"}
    found = await after(stored, Renamed, lambda old: Renamed(is_paid=not old.is_paid))
    assert found == {"is_paid": not paid, "note": "a"}


async def test_a_key_that_a_validator_removes_is_not_restored():
    found = await after({"stock": {"a": 0, "b": 1}}, Pruned, lambda old: old)
    assert found == {"stock": {"b": 1}}


async def test_the_refusal_of_an_edited_element_names_a_remedy_that_works():
    stored, edit = [{"logins": 1, "email": "a"}], lambda old: [*map(log_in, old)]
    with pytest.raises(folkmoot.UsageError, match="keep_unknown=False"):
        await after(stored, list[Old], edit)
    assert await after(stored, list[Old], edit, keep_unknown=False) == [{"logins": 2}]


async def test_a_custom_codec_needs_no_argument():
    class Text:
        decode = staticmethod(json.loads)

        def encode(self, value):
            return json.dumps(value).encode()

    async with folkmoot.open("memory://") as cluster:
        total = cluster.value("v", codec=Text())
        await total.set(1)
        assert await total.modify(lambda old: old + 1) == 2


async def test_a_value_may_leave_the_codec_of_the_stored_one():
    async with folkmoot.open("memory://") as cluster:
        await cluster.value("v", codec="json").set("text")
        assert await cluster.value("v").modify(str.encode) == await cluster.value("v").get()
