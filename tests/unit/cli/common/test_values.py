"""What is typed becomes the like of what is there, and what cannot be that is refused."""

import json
from typing import Any

import pytest

from folkmoot.cli.common.values import Type, TypedValues
from folkmoot.core.errors import UsageError
from folkmoot.core.protocol.codec import pack


def like(*samples: Any) -> TypedValues:
    return TypedValues.like("map 'm'", [pack(value) for value in samples], "msgpack")


@pytest.mark.parametrize(
    ("samples", "typed", "value"),
    [
        ((), "5", "5"),
        (("a", "b"), "5", "5"),
        ((1, 2), "-5", -5),
        ((1.5,), "2", 2.0),
        ((1.5, 1), "2", 2),
        ((None,), "a", "a"),
        ((None,), "null", None),
        ((b"\0",), "5", b"5"),
        ((True,), "false", False),
        ((True,), "False", False),
        (({"n": 1},), '{"n": 2, "m": []}', {"n": 2, "m": []}),
        (({"n": b""},), '{"n": {"base64": "AA=="}}', {"n": b"\0"}),
        ((1, "a"), "5", 5),
        ((1, "a"), "b", "b"),
        ((1, "a"), "[1]", "[1]"),
    ],
)
def test_a_value_is_of_the_kind_that_is_there(samples: Any, typed: str, value: Any) -> None:
    found = like(*samples).parse(typed.encode(), None)
    assert (type(found), found) == (type(value), value)


@pytest.mark.parametrize(
    ("replaced", "typed", "value"),
    [
        (True, "False", False),
        (True, "True\n", True),
        (3, "5", 5),
        (0.1, "3", 3.0),
        ("x", "5", "5"),
        ("x", "false", "false"),
        (b"x", "5", b"5"),
        (None, "x", "x"),
        (None, "null", None),
        (None, "5", 5),
        ({"a": 1}, '{"a": 2}', {"a": 2}),
    ],
)
def test_the_value_that_is_replaced_decides_in_a_map_of_many_kinds(
    replaced: Any, typed: str, value: Any
) -> None:
    """`folkmoot set flags on False` stored a text, which is true, where another value was one."""
    values = like("x", 1, {"a": 1, "b": 2}, {"a": 3}).instead_of("k", pack(replaced))
    found = values.parse(typed.encode(), None)
    assert (type(found), found) == (type(value), value)


@pytest.mark.parametrize(
    ("replaced", "typed", "said"),
    [
        (
            True,
            "nil",
            "true or false under 'k', but 'nil' has a different type: write true or false,",
        ),
        (True, "2", "pass --type json to store it anyway"),
        (3, "0.5", "a whole number under 'k', but '0.5' .* write a whole number like 3, .* json"),
        (3, "5s", "pass --type text to store it anyway"),
        (0.1, "abc", "write a number like 0.5"),
        (0.1, "1" + 400 * "0", "write a number like 0.5"),
        (0.1, "1e999", "write a number like 0.5"),
        (
            {"a": 1},
            "x",
            "an object with the fields a under 'k', .* write JSON with all of these fields",
        ),
    ],
)
def test_a_value_of_another_type_than_the_stored_one_is_refused_with_a_remedy(
    replaced: Any, typed: str, said: str
) -> None:
    values = like("x", 1, replaced).instead_of("k", pack(replaced))
    with pytest.raises(UsageError, match=said):
        values.parse(typed.encode(), None)


def test_a_null_says_nothing_where_others_say_something() -> None:
    with pytest.raises(
        UsageError, match="holds null or whole numbers, but 'x' has a different type"
    ):
        like(1, 2).instead_of("k", pack(None)).parse(b"x", None)


def test_a_key_that_is_new_or_unreadable_is_as_the_others() -> None:
    for data in (None, b"\xff\xfe"):
        assert like(1, 2).instead_of("k", data).parse(b"5", None) == 5


@pytest.mark.parametrize(
    ("samples", "typed", "meant"),
    [
        ((), '{"kind": "mail"}', "an object"),
        ((), "[1]", "a list"),
        ((), "false", "true or false"),
        ((), "5", "a number"),
        (("x",), "0.5", "a number"),
        (("x", 3), "0.5", "a number"),
        (("true", "x"), "false", "true or false"),
        (("7",), "0.5", ""),
        (('{"kind": "mail"}',), '{"kind": "news"}', ""),
        (("\ud800",), "5", "a number"),
        ((), "hello", ""),
        ((), '"hello"', ""),
        ((3,), "5", ""),
    ],
)
def test_a_text_that_may_be_meant_otherwise_is_told(samples: Any, typed: str, meant: str) -> None:
    """An object was stored as a text in a new map, and each worker that read the map failed."""
    documents = [json.dumps(value).encode() for value in samples]
    values, data = (
        TypedValues.like("map 'm'", documents, "json" if samples else "msgpack"),
        typed.encode(),
    )
    told = values.doubt(data, values.parse(data, None))
    assert told == (f"stored as a string: with --type json it is {meant}" if meant else "")
    of_a_text = values.instead_of("k", b'"x"' if samples else pack("x"))
    assert not of_a_text.doubt(data, of_a_text.parse(data, None))


def test_a_flag_that_is_switched_off_is_told_to_be_a_text() -> None:
    """It was told when it was switched on, and not when that did no harm any more."""
    values = TypedValues.like("map 'm'", [b'"true"'], "json").instead_of("k", b'"true"')
    assert "true or false" in values.doubt(b"false", values.parse(b"false", None))


@pytest.mark.parametrize(
    ("samples", "typed", "there"),
    [
        ((1, 2), "hello", "holds whole numbers, but 'hello'"),
        ((1, 2), "2.5", "holds whole numbers, but '2.5'"),
        ((True,), "2", "holds true or false, but '2'"),
        (({"age": 1, "name": "a"},), "hello", "holds objects with the fields age, name, but"),
        (({"age": 1, "name": "a"},), '{"age": 1}', "holds objects with the fields age, name, but"),
        (([1],), "NaN", "holds lists, but 'NaN'"),
    ],
)
def test_a_value_of_another_type_than_the_resources_values_is_refused(
    samples: Any, typed: str, there: str
) -> None:
    with pytest.raises(UsageError, match="--type") as refused:
        like(*samples).parse(typed.encode(), None)
    assert there in str(refused.value)


@pytest.mark.parametrize(
    ("type_", "typed", "value"),
    [("text", "5", "5"), ("int", "5", 5), ("json", "[5]", [5]), ("bytes", "5", b"5")],
)
def test_an_explicit_type_overrides_the_inferred_one(type_: Type, typed: str, value: Any) -> None:
    assert like({"n": 1}).parse(typed.encode(), type_) == value


@pytest.mark.parametrize(
    ("type_", "typed", "said"),
    [
        ("text", b"\xff", "use --type bytes"),
        ("int", b"five", "'five' is not a whole number"),
        ("json", b"hello", "a string needs quotes"),
        ("json", b"[" * 100_000, "nested too deeply"),
        ("json", b"[" * 5000 + b"]" * 5000, "too deep"),
    ],
)
def test_a_value_that_does_not_match_the_explicit_type_is_refused(
    type_: Type, typed: bytes, said: str
) -> None:
    with pytest.raises(UsageError, match=said):
        like().parse(typed, type_)


def test_the_codec_is_found_out_and_one_odd_value_does_not_matter() -> None:
    documents = [json.dumps(value).encode() for value in ({"n": 1}, [1], 12)]
    for samples, codec in (
        ([], "msgpack"),
        ([pack("a"), pack("b"), b"\xff\xfe"], "msgpack"),
        (documents, "json"),
        ([b'"x"', b"3"], "json"),  # of which msgpack reads one: 51
        ([b"hello", b"world"], "bytes"),
    ):
        assert TypedValues.of("", None, samples).codec == codec


def test_an_undecodable_value_is_shown_as_bytes() -> None:
    texts = like("a")
    assert texts.read(pack([1])) == [1]
    assert texts.read(b'{"n": 1}') == {"n": 1}, "written by another codec"
    assert texts.read(b"\xff\xfe") == b"\xff\xfe"
    assert texts.read(b"[" * 100_000) == b"[" * 100_000
    assert texts.read(None) is None


def test_a_map_of_json_or_of_bytes_gets_what_its_codec_takes() -> None:
    documents = TypedValues.like("", [b'{"n": 1}'], "json")
    assert documents.parse(b'{"n": {"base64": "AA=="}}', None) == {"n": {"base64": "AA=="}}
    assert documents.parse(b'{"base64": "AA=="}', "json") == {"base64": "AA=="}
    raw = TypedValues.like("", [b"hello", b"world"], "bytes")
    assert [raw.parse(b"5", type_) for type_ in (None, "text", "bytes")] == [b"5", b"5", b"5"]


@pytest.mark.parametrize("depth", [101, 600, pytest.param(100_000, marks=pytest.mark.slow)])
@pytest.mark.parametrize(("opens", "closes"), [(b"[", b"]"), (b'{"a":', b"}")])
def test_json_that_is_too_deep_to_show_stays_bytes(depth: int, opens: bytes, closes: bytes) -> None:
    """Reproduces one item that ended each `queue work`, and could not be listed."""
    values, data = TypedValues("", "json"), opens * depth + b"1" + closes * depth
    assert values.read(data) is data
    with pytest.raises(ValueError, match="nested too deeply"):
        values.decode(data)
    assert values.decode(opens * 100 + b"1" + closes * 100)


@pytest.mark.parametrize("depth", [101, pytest.param(100_000, marks=pytest.mark.slow)])
def test_json_that_is_too_deep_is_not_taken_for_something_else(depth: int) -> None:
    data = b"[" * depth + b"]" * depth
    assert TypedValues.like("", [data], "json").known == ([],)
    with pytest.raises(UsageError, match="100 levels"):
        TypedValues.like("", [b"[1]", b'"text"'], "json").parse(data, None)
    assert TypedValues.like("", [data, b"5"], "json").read(b"5") == 5
    with pytest.raises(UsageError, match="holds a list under 'k'"):
        TypedValues.like("", [b'"text"'], "json").instead_of("k", data).parse(b"hello", None)
    with pytest.raises(UsageError, match="holds lists"):
        TypedValues.like("", [data], "json").parse(b"hello", None)
    with pytest.raises(UsageError, match="holds objects"):
        TypedValues.like("", [b'{"a":' * depth + b"1" + b"}" * depth], "json").parse(b"hello", None)


def test_text_with_too_many_brackets_to_parse_needs_its_type():
    data, mixed = b"[" * 100_000 + b"x", TypedValues.like("", [b"[1]", b'"text"'], "json")
    with pytest.raises(UsageError, match="--type text"):
        mixed.parse(data, None)
    assert mixed.parse(data, "text") == data.decode()
