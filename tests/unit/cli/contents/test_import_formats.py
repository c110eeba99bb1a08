"""`import` reads a file in its own format, or refuses it."""

import base64
import gzip
import io
import json
import lzma
import re
import tracemalloc
from pathlib import Path

import pytest

from folkmoot.cli.contents.transfer import commands
from folkmoot.cli.contents.transfer.readers import formats
from folkmoot.cli.contents.transfer.readers import source as import_source
from folkmoot.cli.contents.transfer.readers import yaml as import_yaml
from folkmoot.cli.contents.transfer.readers.env import env_members
from folkmoot.cli.contents.transfer.readers.limit import ValueLimit
from folkmoot.cli.contents.transfer.readers.source import LineError


def b64(data):
    return base64.b64encode(data).decode()


def etcd(*kvs, **more):
    header = {"cluster_id": 2**64 - 1, "member_id": 2, "revision": 3, "raft_term": 2}
    kvs = [{"key": b64(key), "mod_revision": 2, **fields} for key, fields in kvs]
    return {"header": header, **({"kvs": kvs, "count": len(kvs)} if kvs else {}), **more}


HOST = b"app/host", {"value": b64(b"db1")}
ETCD = json.dumps(etcd(HOST, (b"empty", {}), (b"n", {"value": b64(b"1.10")})))
CONSUL = json.dumps(
    [
        {"key": "app/host", "flags": 0, "value": b64(b"db1")},
        {"key": "empty", "flags": 0, "value": ""},
        {"key": "n", "flags": 0, "value": b64(b"1.10")},
    ]
)
CONSUL_HTTP = json.dumps(
    [
        {"LockIndex": 0, "Key": one["key"], "Flags": 0, "Value": one["value"] or None}
        for one in json.loads(CONSUL)
    ]
)
DUMPED = {"app/host": "db1", "empty": "", "n": "1.10"}
ENV = "# note\nexport A=x y # note\n\nB='${A}'\nC=\"1\r\n2\"\nD=\nE=1.10\nF=a#b=c\n"
YAML = """---
base: &base {host: db1, port: 5432}
on: {<<: *base, port: 0x10, 80: [~, True, -1.5, .inf, "no", 1.2.3]}
day: 2030-01-31
tags: [!!str 010, !!binary /w==, !!float 1]
text: |
  a
"""
FROM_YAML = {
    "base": {"host": "db1", "port": 5432},
    "day": "2030-01-31",
    "on": {"host": "db1", "port": 16, "80": [None, True, -1.5, float("inf"), "no", "1.2.3"]},
    "tags": ["010", b"\xff", 1.0],
    "text": "a\n",
}


@pytest.fixture
def load(shell):
    def run(name, content, options="", code=0):
        data = content.encode() if isinstance(content, str) else content
        if name != "-":
            Path(name).write_bytes(data)
        return shell(f"import {name} --into m {options}", code, data)

    return run


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("name", "text", "options", "expected"),
    [
        (
            ".env.local",
            ENV,
            "",
            {"A": "x y", "B": "${A}", "C": "1\n2", "D": "", "E": "1.10", "F": "a#b=c"},
        ),
        ("-", "A=1.10\nb.c=true", "--format env", {"A": "1.10", "b.c": "true"}),
        (".env", 'A=x\nB="${A}/"\nC=${B}$A', "", {"A": "x", "B": "x/", "C": "x/$A"}),
        (".env", "A='${B}'\nB=\nC=${A}${B}", "", {"A": "${B}", "B": "", "C": "${B}"}),
        ("a.yaml", "a: 1\n<<: {a: 2, b: 2, c: 2}\nc: 3", "", {"a": 1, "b": 2, "c": 3}),
        ("a.toml", f'a = """\n{"a." * 1001}""" # {"." * 1001}', "", {"a": "a." * 1001}),
        ("a.YML", YAML, "", FROM_YAML),
        ("a.yaml", "{a: 1}", "", {"a": 1}),
        ("-", "a: 1\n---\n", "--format yaml", {"a": 1}),
        ("-", ETCD, "--format etcd", DUMPED),
        ("-", CONSUL, "--format consul", DUMPED),
        ("-", ETCD, "--format json", dict(sorted(json.loads(ETCD).items()))),
        ("-", '{"a": {"$bytes": "/w=="}}', "--tagged", {"a": b"\xff"}),
        ("-", CONSUL_HTTP, "--format consul", DUMPED),
        ("a.env", 'A="x"\nB="${A}"', "", {"A": "x", "B": "x"}),
        ("a.toml", "a = 1\rb = 2\r", "", {"a": 1, "b": 2}),
        ("a.env", "DEBUG=true", "", {"DEBUG": "true"}),
        ("a.toml", "A=1.10\nb.c=1", "", {"A": 1.1, "b": {"c": 1}}),
        ("a.env", "A = 1.10", "--format toml", {"A": 1.1}),
        ("-", '{"count": 1, "header": {}, "kvs": []}', "", {"count": 1, "header": {}, "kvs": []}),
    ],
    ids=lambda one: one[:12] if isinstance(one, str) else "",
)
def test_values(load, application, name, text, options, expected):
    packed = name if name == "-" else name + ".gz", gzip.compress(text.encode("utf-16"))
    for file in ((name, text), packed):
        load(*file, options)
        assert repr(dict(application.map("m").items())) == repr(expected)
        application.map("m").clear()


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("name", "text", "options", "message"),
    [
        ("a.json", ETCD, "", "--format etcd"),
        ("-", json.dumps(json.loads(ETCD), sort_keys=True), "--codec bytes", "--format etcd"),
        ("-", json.dumps(etcd()), "", "--format etcd"),
        ("-", CONSUL, "", "--format consul"),
        ("a.json", "[1]", "", "array"),
        ("-", "A = 1", "", "standard input does not show a format"),
        ("-", "A=x", "", "--format env"),
        ("-", "# note\na: 1", "", "--format yaml"),
        ("a.properties", "server.port=80", "", "'a.properties' does not show a format"),
        ("a.ini", "[a]\nversion = 1.10", "", "convert the file"),
        ("a.env", '{"a": 1}', "", "expected KEY=VALUE"),
        ("-", lzma.compress(b"{}"), "", "only gzip"),
        ("-", gzip.compress(b'{"a": 1}')[:-3], "", "truncated"),
        ("-", "A=é".encode("latin-1"), "--format env", "UTF-8"),
        ("-", '{"a": 1,\n}', "", "line 2: invalid JSON: expected a key"),
        ("-", '{"a": [1,]}', "", "line 1: invalid JSON"),
        ("-", '{"a": 1 // note\n}', "", "expected ',' or '}', found '/'"),
        ("-", f'{{"a": {10**30}}}', "", "write it as a string"),
        ("a.env", "A=x\n\n\nA=y", "", "line 4: key 'A': this repeats the entry on line 1"),
        ("a.env", "A=x\nB", "", "line 2: expected KEY=VALUE"),
        ("a.env", 'A=x\nB="y', "", "line 2: expected KEY=VALUE"),
        ("a.env", "A=x\nB=${PATH}", "", "line 2: 'B' refers to 'PATH'"),
        ("a.env", "A=x\nB=${A:-y}", "", "single quotes"),
        ("a.env", "A=x\nB=\\${A}", "", "single quotes"),
        ("a.toml", 'a."=".' * 501 + "a = 1", "", "more than 1000 parts"),
        ("a.toml", "a =\xa01", "", "no-break space"),
        ("a.toml", "```toml\na = 1\n```", "", "Markdown fence"),
        ("a.json", '```json\n{"a": 1}\n```', "", "expected '{', found '`'"),
        ("a.yaml", "a", "", "not a mapping"),
        ("a.yaml", "a:\n  b: 1\n  b: 2", "", "line 3: the key 'b' is also on line 2"),
        ("a.yaml", "a: 1\n---\nb: 1", "", "second YAML document"),
        ("a.yaml", "- a", "", "not a mapping"),
        ("a.yaml", "a: [1\nb: 2", "", "line 2: invalid YAML"),
        ("a.yaml", "a: \x1b", "", "line 1: invalid YAML"),
        ("a.yaml", "a: !!python/object/apply:os.getpid []", "", "!!python"),
        ("a.yaml", "a:\xa01\nb: 2", "", "no-break space"),
        ("a.yaml", "a:\n\xa0\xa0b: 2", "", "special space"),
        ("a.yaml", "a:\n\tb: 2", "", "instead of tabs"),
        ("a.yaml", "a: !Ref b", "", "!Ref"),
        ("a.yaml", "a: &a [*a]", "", "contains itself"),
        ("a.yaml", "a: {{ b }}", "", "quotes"),
        ("-", json.dumps(etcd(HOST, more=True)), "--format etcd", "--limit"),
        ("-", json.dumps(etcd((b"a", {}))), "--format etcd", "--keys-only"),
        ("-", json.dumps(etcd((b"\xff", {}))), "--format etcd", "not UTF-8"),
        ("-", '{"a": 1}', "--format etcd", "not a field"),
        ("-", '[{"key": "a", "value": "db1!"}]', "--format consul", "Base64"),
        ("-", '[{"key": "a"}]', "--format consul", '"value"'),
    ],
    ids=lambda one: one[:12] if isinstance(one, str) else "",
)
def test_refusals(load, application, name, text, options, message):
    assert message in load(name, text, options, 2)
    assert application.resources() == []


def test_large_yaml_needs_no_libyaml(monkeypatch):
    monkeypatch.setattr(import_yaml.yaml, "__with_libyaml__", False)
    monkeypatch.delattr(import_yaml.yaml, "CBaseLoader", raising=False)
    monkeypatch.setattr(import_yaml, "SMALL_BYTES", 1)
    assert len(list(import_yaml.yaml_members("a: 1\nb: 2\n", ValueLimit()))) == 2


def test_yaml_that_depends_on_the_version_is_refused():
    for text in (
        "no",
        "On",
        "y",
        "010",
        "08",
        "0o7",
        "0b1",
        "1_000",
        "22:22",
        "1e3",
        "-0x1",
        "-.5",
    ):
        with pytest.raises(import_yaml.LineError, match=f'line 2: YAML 1.1 .* write "{text}"'):
            list(import_yaml.yaml_members(f"a:\n- {text}", ValueLimit()))


def test_yaml_aliases_cannot_expand_without_limit(load, monkeypatch):
    monkeypatch.setattr(import_yaml, "ALIASED_NODES_MAX", 1000)
    levels = "".join(f"k{n + 1}: &k{n + 1} [*k{n}, *k{n}]\n" for n in range(12))
    assert "too often" in load("a.yaml", "k0: &k0 x\n" + levels, code=2)


def test_a_dollar_sign_that_stays_text_is_reported(load, shell):
    load(".env", "A=x\nB=pa$$w")
    assert "'B' is kept as text" in shell.stderr


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("blank.json", "\n" * 9000 + '{"a": 1}'),
        ("blank.yaml", "\n" * 3000 + "a: " + "x" * 3000),
        ("wide.env", "A=" + "é" * 3000),
        ("doubling.env", "K0=x\n" + "".join(f"K{n + 1}=${{K{n}}}${{K{n}}}\n" for n in range(14))),
    ],
    ids=lambda one: one if len(one) < 20 else "",
)
def test_size_limit_counts_every_byte(load, monkeypatch, name, text):
    monkeypatch.setattr(import_source, "SIZE_MAX", 4096)
    monkeypatch.setattr(import_source, "CHUNK_BYTES", 7)
    assert "exceeds" in load(name, gzip.compress(text.encode()), code=2)


ROWS = 400_000
OVERSIZED = {
    "a.json": lambda: '{"a": 1,\n"items": [' + '{"id": 1, "n": "x"}, ' * ROWS + "oops",
    "b.json": lambda: '{"a": 1,\n"items": "' + "x" * (20 << 20),
    "a.yaml": lambda: "a: 1\nitems:\n" + f"- {{name: {'x' * 40}}}\n" * 40_000 + "[oops",
    "a.env": lambda: 'A=1\nB="' + 'x\\"' * (1 << 20) + '"',
}


@pytest.mark.heavy
@pytest.mark.parametrize("name", OVERSIZED)
def test_an_oversized_value_is_refused_before_its_end(load, name):
    assert re.search("line [23]: the value far exceeds", load(name, OVERSIZED[name](), code=2))


def test_a_large_toml_file_is_refused_before_it_is_parsed(load):
    assert "convert it to JSON" in load("a.toml", "a = [" + "1, " * (1 << 20) + "oops", code=2)


@pytest.mark.heavy
@pytest.mark.parametrize("format_", ["json", "yaml"])
@pytest.mark.parametrize("kind", ["map", "multi_map"])
def test_the_size_limit_applies_to_each_value(load, application, format_, kind):
    values = [f"{number}" + ",:" * 100_000 for number in "abcdef"]
    document = {"k": values} if kind == "multi_map" else dict(zip("abcdef", values, strict=True))
    load("-", json.dumps(document), f"--format {format_} --kind {kind}")
    found = application.map("m").values() if kind == "map" else application.multi_map("m").get("k")
    assert sorted(found) == values


def test_yaml_is_parsed_one_key_at_a_time_with_progress():
    data, reports = b"a:\n" + b"- 1\n" * 50 + b"b: 1\nc: [", []
    source = import_source.Source(io.BytesIO(data), reports.append)
    assert next(formats.read_members(source, "a.yaml", None, print)) == (1, "a", [1] * 50)
    assert len(set(reports)) >= 50


def test_importing_an_etcd_dump_warns_of_lost_leases_and_binary_values(load, shell, application):
    load("-", json.dumps(etcd((b"a", {"value": b64(b"\xff"), "lease": 7}))), "--format etcd")
    assert "will not expire" in shell.stderr
    assert "as bytes" in shell.stderr
    assert application.map("m").get("a") == b"\xff"


def test_every_reader_is_offered():
    assert tuple(formats._READERS) == commands.FORMATS


def test_lists_for_a_multimap_need_the_format(load, application):
    text = '{"ada": ["admin", "editor"], "bob": [[1]], "eve": "viewer"}'
    assert "--format json" in load("-", text, "--kind multi_map", 2)
    load("-", text, "--kind multi_map --format json")
    roles = application.multi_map("m")
    found = [sorted(roles.get(key)) for key in ("ada", "bob", "eve")]
    assert found == [["admin", "editor"], [[1]], ["viewer"]]


@pytest.mark.heavy
def test_ordinary_edits_of_settings_pass_the_type_check(load):
    load("a.toml", "debug = true\nrate = 0.5\n[db]\nhost = 'a'\nport = 1")
    for text in ("debug = 'false'", "debug = 0", "rate = 'half'", "db = 1", "new = 'off'"):
        assert "--any-type" in load("a.toml", text, code=2)
    for text in ("[cache]\nsize = 1", "rate = 1", "rate = 0.5", "[db]\nhost = 'b'", "name = 'x'"):
        load("a.toml", text)


def test_records_and_uniform_values_keep_their_shape(load, application):
    application.map("m").set_many({key: {"name": key, "age": 1} for key in "abc"})
    for key in "ad":
        assert "missing 'age'" in load("a.toml", f"[{key}]\nname = 'x'", code=2)
    assert "different type" in load("a.toml", "d = 1", code=2)
    application.map("m").set_many(dict.fromkeys("abcdefgh", 1))
    assert "different type" in load("a.toml", "z = 'many'", code=2)


def test_tags_in_a_plain_file_are_reported_once(load, shell, application):
    text = '{"a": [{"$bytes": "AP8="}], "b": {"$int": "1"}}'
    load("-", text)
    assert shell.stderr.count("pass --tagged") == 1
    assert application.map("m").get("b") == {"$int": "1"}
    load("-", text, "--tagged --any-type")
    assert "pass --tagged" not in shell.stderr


def test_an_unclosed_quote_in_a_large_file_needs_little_memory():
    text = 'A="x="\n# B="\n\nexport C="' + "x" * (2 << 20)
    tracemalloc.start()
    try:
        with pytest.raises(LineError, match="line 4"):
            list(env_members(text, ValueLimit(), print))
        assert tracemalloc.get_traced_memory()[1] < 20 * len(text)
    finally:
        tracemalloc.stop()
