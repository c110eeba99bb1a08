"""The lossless JSON form of values."""

import json
import math

import pytest

from folkmoot.core.errors import UsageError
from folkmoot.primitives.values.json_form import (
    from_form,
    loads,
    stored_from_form,
    stored_to_form,
    to_form,
)


@pytest.mark.parametrize(
    ("value", "form"),
    [
        ({"a": [1, 1.0, -0.0, True, None]}, {"a": [1, 1.0, -0.0, True, None]}),
        (b"\0\xff", {"$bytes": "AP8="}),
        (2**53 + 1, {"$int": "9007199254740993"}),
        ([math.nan, -math.inf], [{"$float": "nan"}, {"$float": "-inf"}]),
        ({1: "a", b"": "b"}, {"$map": [[1, "a"], [{"$bytes": ""}, "b"]]}),
        ({"$raw": "AA=="}, {"$map": [["$raw", "AA=="]]}),
        ({"$ref": "x"}, {"$ref": "x"}),
    ],
)
def test_values_round_trip(value, form):
    assert to_form(value) == form
    assert repr(from_form(loads(json.dumps(form)))) == repr(value)


@pytest.mark.parametrize("codec", ["msgpack", "json", "bytes"])
def test_any_bytes_round_trip_under_any_codec(codec):
    unusual = [b"", b"\xcd\0\1", b'{"b":1,"a":2}', b"NaN", b'"\\ud800"', b"[" * 600 + b"]" * 600]
    for data in [*unusual, b"\xcb\xff\xf8\0\0\0\0\0\1", *(bytes([n]) for n in range(256))]:
        assert stored_from_form(loads(json.dumps(stored_to_form(data, codec))), codec) == data


@pytest.mark.parametrize(
    "form", [{"$bytes": "?"}, {"$int": 1.5}, {"$map": ["ab"]}, {"$map": [[[], 1]]}, [{"$raw": ""}]]
)
def test_malformed_tags_are_rejected(form):
    with pytest.raises(UsageError, match=r"^\$"):
        stored_from_form(form, "msgpack")


@pytest.mark.parametrize(
    ("text", "message"), [('{"a":1,"a":2}', "more than once"), ("1e999", "large"), ("NaN", "float")]
)
def test_lossy_json_is_rejected(text, message):
    with pytest.raises(ValueError, match=message):
        loads(text)


@pytest.mark.parametrize(
    ("value", "form"),
    [
        (b"\0", {"$bytes": "AA=="}),
        (-(2**53), {"$int": "-9007199254740992"}),
        (float("inf"), {"$float": "inf"}),
        ({1: None}, {"$map": [[1, None]]}),
        ({"$int": "1"}, {"$map": [["$int", "1"]]}),
    ],
)
@pytest.mark.parametrize("depth", [0, 1, 40])
def test_only_a_value_that_needs_a_tag_somewhere_is_copied(value, form, depth):
    plain = [{"id": 1, "name": "a", "tags": [True, None, 0.5]}]
    assert to_form(plain) is from_form(plain) is plain
    for _ in range(depth):
        value, form = ([*plain, {"a": 1, "last": one}] for one in (value, form))
    assert to_form(value) == form
    assert from_form(form) == value
