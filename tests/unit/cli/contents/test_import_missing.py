"""`import --missing` adds absent entries, and overwrites nothing."""

import json

import pytest

from folkmoot.cli.contents.map_adapters import StoredAsMap


def added(shell, text, options=""):
    (row,) = json.loads(shell(f"import - --missing --json {options}", stdin=text))["resources"]
    return row["added"]


def export_of(kind, entries, **heading):
    records = [{"folkmoot_export": 1}, {"resource": "r", "type": kind, **heading}, *entries]
    return "\n".join(map(json.dumps, [*records, {"end": True}]))


PAIRS = [{"key": key, "value": 1} for key in ("/a", "/a/b", "/c")]
JSON = {"codec": "json"}


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("kind", "entries", "heading"),
    [
        ("map", [one | {"expires_at": 4e9} for one in PAIRS], JSON),
        *((kind, PAIRS, JSON) for kind in ("sorted_map", "multi_map", "tree")),
        ("counter_map", PAIRS, {}),
        ("set", [{"key": "a"}, {"key": "b"}], {}),
        ("list", [{"value": 1}, {"value": 1}], JSON),
        ("value", [{"value": 1}], JSON),
        ("counter", [{"value": 7}], {"settings": {"low": 5, "high": 9}}),
    ],
)
def test_an_absent_resource_is_restored_once(shell, kind, entries, heading):
    text = export_of(kind, entries, **heading)
    assert added(shell, text, "--dry-run") == added(shell, text) == len(entries)
    assert added(shell, text, "--dry-run") == added(shell, text) == 0
    assert shell("export r").splitlines()[:-1] == text.splitlines()[:-1]


@pytest.mark.heavy
@pytest.mark.parametrize("kind", ["list", "value", "counter", "id_generator"])
def test_a_later_write_stays_and_is_reported(shell, kind):
    shell("import -", stdin=export_of(kind, [{"value": 2}]))
    before = shell("export r")
    assert shell("import - --missing", stdin=export_of(kind, [{"value": 9}])).endswith("\t1\t0")
    assert f"{kind} 'r'" in shell.stderr
    assert shell("export r") == before


def test_an_interrupted_list_is_completed(shell, application):
    application.list("r").append(0)
    assert added(shell, export_of("list", [{"value": n} for n in range(3)], codec="msgpack")) == 2
    assert application.list("r").all() == [0, 1, 2]


def test_a_dry_run_compares_every_page(shell, application):
    application.map("r").set_many({str(n): n for n in range(0, 6000, 2)})
    text = json.dumps({str(n): n for n in range(0, 6000, 25)})
    assert added(shell, text, "--into r --dry-run") == 120


def test_a_write_during_the_import_stays(shell, application, monkeypatch):
    original = StoredAsMap._absent

    async def overtaken(self, batch):
        absent = await original(self, batch)
        await self.cluster.map("r").set_many({"/a": 2, "/c": 2})
        return absent

    monkeypatch.setattr(StoredAsMap, "_absent", overtaken)
    assert added(shell, export_of("map", PAIRS, codec="msgpack")) == 1
    assert dict(application.map("r").items()) == {"/a": 2, "/a/b": 1, "/c": 2}


def test_the_remedy_for_another_codec_keeps_newer_writes(shell, application):
    for name in "a", "b":
        application.map(name, codec="json").set("old", 1)
    text = shell("export --all")
    for name in "a", "b":
        application.delete(name)
    application.map("b", codec="msgpack").set("new", 2)
    error = shell("import - --missing", 2, stdin=text)
    assert "line 4" in error
    assert 'edit the "resource" field' in error
    shell("import - --missing", stdin=text.replace('"resource": "b"', '"resource": "copy"'))
    assert [shell(f"keys {name}") for name in ("a", "b", "copy")] == ["old", "new", "old"]


@pytest.mark.parametrize("unwritable", [None, "x" * 600_000], ids=["type", "size"])
def test_only_values_that_will_be_written_are_checked(shell, application, unwritable):
    settings = application.map("r")
    settings.set_many({"banner": "Sale", "workers": 4})
    assert added(shell, json.dumps({"banner": unwritable, "theme": "dark"}), "--into r") == 1
    assert settings.get("banner") == "Sale"
    for new, problem in ("8", "different type"), ("x" * 600_000, "value_bytes_max"):
        text = json.dumps({"a": 1, "banner": "", "theme": "", "threads": new})
        assert problem in shell("import - --missing --into r", 2, stdin=text)
    assert not settings.contains("a")
