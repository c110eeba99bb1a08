"""No exception, log record or dead letter's reason quotes a value or a password."""

import enum
import traceback
from dataclasses import dataclass
from datetime import date, time
from decimal import Decimal
from ipaddress import IPv4Address
from typing import Annotated, Literal
from uuid import UUID

import anyio
import pydantic
import pytest

import folkmoot
from folkmoot.integrations import sql

SECRET = "s3same"


class Colour(enum.Enum):
    RED = "red"


class Cat(pydantic.BaseModel):
    kind: Literal["cat"]


class Dog(pydantic.BaseModel):
    kind: Literal["dog"]


class Signup(pydantic.BaseModel):
    kind: str
    locale: str


class Parsed(pydantic.BaseModel):
    kind: Annotated[str, pydantic.AfterValidator(float)]


@dataclass
class Asserted:
    kind: str

    def __post_init__(self):
        raise RuntimeError(self.kind)


@dataclass
class Growing:
    kind: str

    def __post_init__(self):
        self.kind += "!"


class Numbers:
    encode = decode = staticmethod(int)


def assert_secret_is_kept(error):
    assert SECRET not in "".join(traceback.format_exception(error)) + repr(error)


SCALARS = [int, Colour, UUID, date, time, Decimal, IPv4Address, Literal["a"], int | None]
RECORDS = [Signup, Parsed, Asserted, Annotated[Cat | Dog, pydantic.Field(discriminator="kind")]]


@pytest.mark.heavy
@pytest.mark.parametrize("is_nested", [False, True])
@pytest.mark.parametrize("kind", SCALARS + RECORDS, ids=lambda kind: str(kind)[-30:])
async def test_an_undecodable_value(kind, is_nested):
    value = {"kind": SECRET} if kind in RECORDS else SECRET
    kind, value = (list[kind], [value]) if is_nested else (kind, value)
    async with folkmoot.open("memory://") as cluster:
        await cluster.map("m").set("k", value)
        with pytest.raises(folkmoot.DecodeError) as raised:
            await cluster.map("m", kind).get("k")
        assert_secret_is_kept(raised.value)
        assert SECRET not in repr(await cluster.map("m", kind).items())


async def test_a_custom_codecs_message_is_only_chained():
    async with folkmoot.open("memory://") as cluster:
        await cluster.map("m", codec="bytes").set("k", SECRET.encode())
        with pytest.raises(folkmoot.DecodeError, match="raised ValueError") as raised:
            await cluster.map("m", codec=Numbers()).get("k")
        assert SECRET not in str(raised.value)
        assert SECRET in str(raised.value.__cause__)


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (Growing, Growing(SECRET)),
        (Parsed, Parsed.model_construct(kind=SECRET)),
        (Literal["a"], SECRET),
        (list[Colour], [SECRET]),
        (None, {SECRET}),
    ],
)
async def test_a_refused_value(kind, value):
    async with folkmoot.open("memory://") as cluster:
        with pytest.raises(folkmoot.UsageError) as raised:
            await cluster.map("m", kind).set("k", value)
        assert_secret_is_kept(raised.value)


async def test_a_rejected_transaction_names_the_operation_and_its_key():
    async with folkmoot.open("memory://") as cluster:
        for write, args, words in (
            (cluster.map("m").set, ("k", SECRET), r"operation 1, .*set\('k', \.\.\.\)"),
            (cluster.value("v").set, (SECRET,), r"operation 1, .*set\(\.\.\.\)"),
        ):
            with pytest.raises(folkmoot.ConditionFailed, match=words) as raised:
                async with cluster.transaction() as t:
                    t.do(write, *args, if_version=9)
            assert_secret_is_kept(raised.value)


async def test_a_dead_letter_names_only_the_missing_field(caplog):
    async def sign_up(task):
        pytest.fail("the job was decoded")

    async with folkmoot.open("memory://") as cluster:
        await cluster.queue("q").put({"kind": SECRET})
        async with cluster.queue("q", Signup).worker(sign_up):
            await anyio.sleep(1)
        [dead] = await cluster.queue("q").dead()
    for text in dead.reason, caplog.text:
        assert "locale: Field required" in text
        assert SECRET not in text


@pytest.mark.parametrize(
    "url",
    [
        *(f"{scheme}://me:{SECRET}@cache:6379/0" for scheme in ("redis", "amqp", "folkmoot")),
        *(f"redis://cache?password={SECRET}", f"cache:6379,password={SECRET}"),
        *(f" redis://:{SECRET}@cache", f"me:{SECRET}@cache", f"redis://:{SECRET}@cache".encode()),
    ],
)
def test_a_url_with_a_password(url):
    with pytest.raises(folkmoot.UsageError) as raised:
        folkmoot.open(url)
    assert_secret_is_kept(raised.value)


def test_a_connection_string_in_place_of_a_connection():
    given = f"postgresql://me:{SECRET}@db"
    with pytest.raises(folkmoot.UsageError, match="not a connection") as raised:
        sql.fence(given, "a", 1)
    assert_secret_is_kept(raised.value)
