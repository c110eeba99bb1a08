"""The default codec writes only what it can read back, and reads nothing ambiguous, at any size."""

import enum
import sys

import msgpack
import pytest

from folkmoot.core.errors import RemoteProtocolError, UsageError
from folkmoot.core.protocol import codec
from folkmoot.primitives.values.plain_values import VALUE_DEPTH_MAX, pack_value, unpack_value

RECORDS = [{"id": number, "name": f"user {number}", "at": (1, 2.5)} for number in range(100)]


class Apart(str):
    __slots__ = ()
    __hash__ = object.__hash__
    __eq__ = object.__eq__


class Color(enum.StrEnum):
    RED = "red"


def nested(depth):
    return [nested(depth - 1)] if depth else None


@pytest.fixture(autouse=True, params=["usual", "keys leak", "no parser in C"])
def on_each_python(request, monkeypatch):
    monkeypatch.setattr(codec, "_KEYS_LEAK", request.param == "keys leak")
    if request.param == "no parser in C":
        monkeypatch.setattr(codec, "_FILLER", b"")


@pytest.mark.parametrize("before", [None, RECORDS], ids=["short", "long"])
@pytest.mark.parametrize(
    ("part", "message"),
    [
        ({1: 2}, "keys of a dict"),
        ({(1, 2): 3}, "keys of a dict"),
        ({None: 3}, "keys of a dict"),
        ({"a": 1, Apart("a"): 2}, "different keys"),
        (msgpack.ExtType(1, b""), "extension"),
        (msgpack.Timestamp(1), "ext"),
        (nested(VALUE_DEPTH_MAX), "more than 64 deep"),
        ("\ud800", "surrogates"),
        (1 << 64, "cannot be encoded"),
    ],
)
def test_a_value_that_could_not_be_read_back_is_refused(before, part, message):
    with pytest.raises(UsageError, match=message):
        pack_value([before, part])


@pytest.mark.parametrize("value", [msgpack.ExtType(1, b"a"), msgpack.Timestamp(1)])
def test_an_extension_type_is_refused_as_a_whole_value(value):
    with pytest.raises(UsageError):
        pack_value(value)
    with pytest.raises(ValueError, match="malformed"):
        unpack_value(msgpack.packb(value))


@pytest.mark.parametrize("before", [None, RECORDS], ids=["short", "long"])
@pytest.mark.parametrize(
    "part", [{"a": 1, b"a": 2}, {Color.RED: Color.RED}, nested(VALUE_DEPTH_MAX - 1)]
)
def test_a_value_at_the_limits_is_read_back(before, part):
    assert unpack_value(pack_value([before, part]))[1] == part


@pytest.mark.parametrize("before", [None, RECORDS], ids=["short", "long"])
@pytest.mark.parametrize(
    "data",
    [
        b"\x82\xa1a\x01\xa1a\x02",
        b"\x81\x01\x02",
        b"\x91" * VALUE_DEPTH_MAX + b"\x01",
        b"\xdd\x00\xff\xff\xff",
        b"\xa1\xff",
        b"\x01\x02",
        b"",
    ],
)
def test_stored_bytes_that_are_no_value_are_refused(before, data):
    with pytest.raises(ValueError, match="malformed"):
        unpack_value(b"\x92" + pack_value(before) + data)


@pytest.mark.parametrize("data", [b"", b"\xc1", b"\x01\x02", b"\xa1\xff", b"\xc6\xff\xff\xff\xff"])
def test_a_malformed_scalar_is_refused(data):
    with pytest.raises(ValueError, match="malformed"):
        unpack_value(data)
    with pytest.raises(RemoteProtocolError):
        codec.unpack_answer(data)


def test_keys_are_not_interned_where_they_would_never_be_freed():
    key = sys.intern("a key")
    for decode in unpack_value, codec.unpack_answer:
        (found,) = decode(pack_value({key: 1}))
        assert (found is key) != codec._KEYS_LEAK


def test_encoding_runs_no_python_code_for_each_record():
    records, calls = [{"id": number} for number in range(1000)], []
    sys.setprofile(lambda frame, event, _: event == "call" and calls.append(None))
    try:
        pack_value(records)
    finally:
        sys.setprofile(None)
    assert (len(calls) < 20) == bool(codec._FILLER)
