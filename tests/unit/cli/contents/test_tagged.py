"""`--tagged`, and the warnings of the default form."""

import json
import math
import shlex
from pathlib import Path

import pytest

VALUE = [b"\xff", 2**63, math.inf, {b"k": None}, {"base64": "aGk="}, {"$bytes": "x"}]
FORM = [
    {"$bytes": "/w=="},
    {"$int": str(2**63)},
    {"$float": "inf"},
    {"$map": [[{"$bytes": "aw=="}, None]]},
    {"base64": "aGk="},
    {"$map": [["$bytes", "x"]]},
]
TEXT = json.dumps(FORM)


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("write", "read"),
    [
        ("set r k", "get r k"),
        ("set r k", "get r k --wait 5 --equals " + shlex.quote(TEXT)),
        ("set r k", "items r"),
        ("set r k", "watch r --initial --count 1"),
        ("value r set", "value r"),
        ("add r --kind list", "get r 0"),
        ("add r k --kind multi_map", "get r k"),
        ("pub r", "sub r --since 0 --count 1"),
        ("queue put r", "queue next r"),
    ],
    ids=lambda line: line[:12],
)
def test_commands_read_and_print_the_tagged_form(shell, write, read):
    shell(f"{write} --tagged -", stdin=TEXT)
    assert shell("codec r") == "msgpack"
    assert TEXT in shell(f"{read} --tagged")
    assert TEXT in shell(f"{read} --tagged --json")


def test_the_form_is_that_of_exports(shell, application):
    stored = application.map("m", codec="bytes")
    application.map("m").set_many({"a": VALUE, "b": None, "c": "", "d": "3"})
    stored.set("e", b"\xcd\0\1")
    for record in map(json.loads, shell("export m").splitlines()[2:-1]):
        printed = shell(f"get --tagged m {record['key']}")
        assert json.loads(printed) == record["value"]
        shell(f"set --tagged copy {record['key']} -", stdin=printed)
    assert application.map("copy", codec="bytes").items() == stored.items()
    shell("del m a --tagged --if-value -", stdin=TEXT)


@pytest.mark.heavy
def test_workers_groups_and_registries(shell, application):
    application.queue("q").put(VALUE)
    shell("""queue work q --once --tagged -- sh -c 'printf %s "$FOLKMOOT_VALUE" > out'""")
    assert Path("out").read_text() == TEXT
    with application.group("g").join(VALUE, name="a"):
        assert shell("group g --tagged") == f"a\t{TEXT}"
    with application.registry("s").register("api", "a:1", metadata={"k": b"\xff"}):
        assert '{"k": {"$bytes": "/w=="}}' in shell("registry s --tagged")


def test_bad_input(shell, application):
    assert "needs quotes" in shell("set m k text --tagged", 2)
    assert "Base64" in shell("""set m k '{"$bytes": "?"}' --tagged""", 2)
    assert "omit --type" in shell("set m k 1 --tagged --type text", 2)
    assert "--raw" in shell("set m k 1 --raw --tagged", 2)
    assert application.resources() == []


@pytest.mark.parametrize(
    ("value", "warnings"),
    [
        (None, 1),
        ([{"base64": "aGk="}], 1),
        ({b"k": 2}, 1),
        ({"base64": "?"}, 0),
        ([b"\xff", None], 0),
    ],
)
def test_ambiguous_output_warns_once(shell, application, value, warnings):
    application.map("m").set_many({"a": value, "b": value})
    shell("items m")
    assert shell.stderr.count("--tagged") == warnings


def test_ambiguous_input_warns_and_keeps_its_meaning(shell, application):
    for text, value in (('{"base64": "aGk="}', b"hi"), ('{"$int": "1"}', {"$int": "1"})):
        shell("set m k - --type json", stdin=text)
        assert "--tagged" in shell.stderr
        assert application.map("m").get("k") == value
    shell("set m k - --type json", stdin='{"a": 1}')
    assert shell.stderr == ""
