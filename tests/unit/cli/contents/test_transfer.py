"""`export` and `import`."""

import io
import json
import math
import re
from pathlib import Path

import pytest

import folkmoot.sync
from folkmoot.cli.contents import map_adapters
from folkmoot.cli.contents.adapters import ADAPTERS
from folkmoot.cli.contents.transfer.readers import source as import_source
from folkmoot.core.errors import Unavailable

ODD = [b"\xff", {b"k": 1}, 2**64 - 1, math.nan, -0.0, {"$raw": "x"}, "\u2028\x1b", {"b": 1, "a": 2}]
MAP = '{"resource": "m", "type": "map"}'
ENTRY = '{"key": "a", "value": 1}'


class Folded:
    """A codec whose stored bytes differ from its canonical ones."""

    def encode(self, value):
        return value.encode()

    def decode(self, data):
        return data.decode().lower()


def export_of(*lines):
    return "\n".join(['{"folkmoot_export": 1}', *lines, '{"end": true}'])


@pytest.mark.heavy
def test_every_type_round_trips_and_imports_twice(shell, application, server_url):
    application.map("map").set_many({f"{n}\0é": one for n, one in enumerate(ODD)})
    application.map("unlabelled", codec="bytes").set("n", b"4")
    application.sorted_map("sorted", codec="json").set("big", 10**40, expires_at=4e9)
    application.counter_map("counts").add("a", 2**62)
    application.multi_map("multi").put("a", ODD[-1])
    application.multi_map("custom", codec=Folded()).put("a", "UP")
    application.set("set").add_many(["", "x"])
    application.list("list", codec="json").extend([*range(12), 0])
    for path in ("/a/b/c", "/a!"):
        application.tree("tree", codec="json").create(path, 1, parents=True)
    application.value("value").set(None)
    application.counter("counter", bounds=(1, 2**60)).set(7)
    application.id_generator("ids").block(9)
    before = shell("export --all")
    assert {one.type_name for one in application.resources()} == {*ADAPTERS}
    for one in application.resources():
        application.delete(one.name)
    shell("import - --dry-run", stdin=before)
    assert application.resources() == []
    for _ in range(2):
        shell("import -", stdin=before)
        assert shell("export --all") == before
    with folkmoot.sync.open(server_url) as fresh:
        assert repr(fresh.map("map").values()) == repr(ODD)
        assert fresh.sorted_map("sorted").get("big") == 10**40
        assert fresh.multi_map("custom", codec=Folded()).contains("a", "up")
        assert fresh.counter("counter").describe().high == 2**60
        assert fresh.id_generator("ids").next() == 10
    assert [shell(f"codec {one}") for one in ("tree", "list", "unlabelled")] == [
        "json",
        "json",
        "none",
    ]


def test_ttls_are_kept_and_omissions_are_reported(shell, application):
    application.map("p/m").set_many({"a": 1, "b": 2}, ttl=600)
    application.map("p/m").set("mine", 1, owned=True)
    application.queue("p/q").put(1)
    application.map("other").set("a", 1)
    assert shell("export --prefix p/ -o out") == "p/m\tmap\t2"
    assert "skipped queue 'p/q'" in shell.stderr
    assert "skipped 1 of the entries" in shell.stderr
    shell("import out --into copy")
    assert all(500 < application.map("copy").entry(key).ttl <= 600 for key in "ab")
    assert "snapshot save" in shell("export p/q", 1)
    assert "no resource" in shell("export --prefix typo", 1)


def test_id_generator_never_goes_backwards(shell):
    for last, expected in ((50, 51), (5, 52), (2**50, 2**50 + 1)):
        shell(
            "import -",
            stdin=export_of('{"resource": "i", "type": "id_generator"}', f'{{"value": {last}}}'),
        )
        assert shell("ids i next") == str(expected)


def test_list_larger_than_a_frame_is_replaced(shell, application):
    values = [bytes([n]) * (1 << 18) for n in range(4)]
    for value in values:
        application.list("l", codec="bytes").append(value)
    shell("export l -o out")
    shell("del l 0")
    shell("import out")
    assert application.list("l", codec="bytes").all() == values


def test_every_truncation_is_rejected(shell, application):
    text = export_of(MAP, ENTRY)
    for length in range(len(text)):
        shell("import -", 2, stdin=text[:length])
    assert application.resources() == []


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("lines", "message"),
    [
        ([ENTRY], "repeats the entry on line 3"),
        ([MAP], "also on line 2"),
        (["[]"], "expected a JSON object"),
        (['{"key": "b", "value": 1,}'], "invalid JSON"),
        (['{"key": 1, "value": 1}'], "string"),
        (['{"key": "\\ud800", "value": 1}'], "Unicode"),
        (['{"key": "b"}'], "missing"),
        (['{"key": "b", "value": 1, "tll": 5}'], "unknown field"),
        (['{"key": "b", "value": 1, "ttl": 1e30}'], "ttl"),
        (['{"key": "b", "value": 1, "expires_at": "noon"}'], "expires_at"),
        ([json.dumps({"key": "b" * 5000, "value": 1})], "key_bytes_max"),
        (['{"end": true, "entries": 2}'], "had 2 entries"),
        (['{"resource": "", "type": "map"}'], "name"),
        (['{"resource": "x", "type": []}'], "expected"),
        (['{"resource": "t", "type": "tree"}', '{"key": "/a/b", "value": 1}'], "no parent"),
        (['{"resource": "c", "type": "counter", "settings": {"high": 1}}', '{"value": 2}'], "to 1"),
    ],
)
def test_error_names_its_line_and_nothing_is_written(shell, application, lines, message):
    error = shell("import -", 2, stdin=export_of(MAP, ENTRY, *lines))
    assert f"line {3 + len(lines)}: " in error
    assert message in error
    assert application.resources() == []


def test_conflicts_with_existing_resources_are_rejected(shell, application):
    application.map("m", codec="json").set("a", 4)
    application.counter("c", bounds=(0, 5)).set(1)
    assert "with codec json" in shell("import -", 2, export_of(MAP, ENTRY))
    shell("codec m none")
    assert "JSON or msgpack" in shell("import -", 2, export_of(MAP, ENTRY))
    assert "with type counter" in shell("import - --into c", 2, export_of(MAP, ENTRY))
    assert "has bounds 0,5" in shell(
        "import -", 2, export_of('{"resource": "c", "type": "counter"}')
    )


async def unavailable(*args, **options):
    raise Unavailable("no server")


def test_failed_export_keeps_the_existing_file(shell, monkeypatch, tmp_path):
    shell("set m a b")
    Path("out").write_text("earlier")
    monkeypatch.setattr(map_adapters, "list_entries", unavailable)
    shell("export m -o out", 69)
    assert [path.read_text() for path in tmp_path.iterdir()] == ["earlier"]


def test_interrupted_import_can_be_repeated(shell, application, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(map_adapters, "write_entries", unavailable)
        assert "run it again" in shell(
            "import - --into m --codec json --format toml", 80, "a = 1\nb = 2"
        )
    application.map("m", codec="json").set("b", 0, owned=True)
    shell("import - --into m --format toml", stdin="a = 1\nb = 2")
    assert application.map("m", codec="json").items() == [("a", 1), ("b", 2)]


@pytest.mark.heavy
@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
@pytest.mark.parametrize(
    "text",
    [
        '{\n"é": {"day": "2030-01-31"}\n}',
        '["é"]\nday = 2030-01-31',
        export_of(MAP, '{"key": "é", "value": {"day": "2030-01-31"}}'),
    ],
    ids=["json", "toml", "export"],
)
def test_windows_files(shell, application, text, encoding):
    line = "import - --into m" + " --format toml" * text.startswith("[")
    shell(line, stdin=f"\n{text}\n".replace("\n", "\r\n\r\n").encode(encoding))
    assert application.map("m").items() == [("é", {"day": "2030-01-31"})]


@pytest.mark.parametrize(
    "text",
    [b'{"a": 1,\n\n"a": 2}', b'{"a":\n\n"\xe9"}', b"{}\n\n{}", b"\na = 1\nb =", b"\n\nb = nan"],
)
def test_plain_object_errors_name_their_line(shell, application, text):
    line = "import - --into m --codec json" + " --format toml" * (b"=" in text)
    assert "line 3" in shell(line, 2, text)
    assert application.resources() == []


def test_plain_json_is_literal_and_may_hold_nan(shell, application):
    shell("import - --into m", stdin='{"a": NaN, "b": {"$int": "1"}}')
    assert repr(application.map("m").values()) == "[nan, {'$int': '1'}]"


def test_json_is_streamed_across_any_chunk_boundary(monkeypatch):
    document = {
        f"é{n}": one for n, one in enumerate([-1.5e-30, "😀" * 9, [True, None], 10**30] * 9)
    }
    for size in range(2, 40):
        monkeypatch.setattr(import_source, "CHUNK_BYTES", size)
        file = io.BytesIO(json.dumps(document, ensure_ascii=size % 2).encode())
        members = import_source.json_members(import_source.Source(file, lambda _: None))
        first = next(members)
        assert file.tell() < 100
        assert {key: value for _, key, value in (first, *members)} == document


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("selection", "named"),
    [("--all", ["other", "shop/stock"]), ("--prefix shop/", ["shop/stock"]), ("shop/prices", [])],
)
def test_replace_names_the_resources_that_were_empty_at_the_export(
    shell, application, selection, named
):
    application.map("shop/prices").set("pears", 3)
    shell(f"export {selection} -o saved.jsonl")
    application.counter("shop/stock").set(2)
    application.map("other").set("coupon", 1)
    application.id_generator("shop/ids").next()
    application.queue("shop/jobs").put(1)
    assert json.loads(shell("import saved.jsonl --replace --json")).get("not_in_file", []) == named
    shell("import saved.jsonl --replace")
    assert re.findall(r"resource delete (\S+) --url", shell.stderr) == named
    assert re.findall(r"'(\S+)' is not in the file", shell.stderr) == named
