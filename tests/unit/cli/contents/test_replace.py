"""`import --replace` and `clear`."""

import json

import pytest
from anyio import to_thread

from folkmoot.cli.contents.transfer import replace as import_replace
from folkmoot.cli.contents.transfer.replace import Replacement


def replace(shell, values, options=""):
    line = f"import - --into m --replace --json {options}"
    [row] = json.loads(shell(line, stdin=json.dumps(values)))["resources"]
    return row["removed"], row.get("atomic")


@pytest.mark.heavy
@pytest.mark.parametrize("count", [0, 2, 500])
def test_replace_is_atomic_and_keeps_owned_keys(shell, application, count):
    flags = application.map("m", codec="json")
    flags.set_many({"a": 1} | {f"old{n}": n for n in range(count)})
    flags.set("mine", 1, owned=True)
    assert replace(shell, {"a": 2, "b": "x"}, "--dry-run") == (count, None)
    assert flags.get("a") == 1
    assert replace(shell, {"a": 2, "b": "x"}) == (count, True)
    assert flags.items() == [("a", 2), ("b", "x"), ("mine", 1)]


def test_replace_records_the_codec_and_checks_types(shell):
    assert replace(shell, {"a": True}, "--codec json") == (0, True)
    assert shell("codec m") == "json"
    assert "--any-type" in shell("import - --into m --replace", 2, '{"a": "false"}')
    assert replace(shell, {"b": 1}) == (1, True)


@pytest.mark.parametrize(
    ("text", "format_"),
    [("{}", "json"), ("[]", "consul"), ("# none", "toml"), ('{"header": {"revision": 9}}', "etcd")],
)
def test_a_plain_file_without_entries_does_not_empty_the_map(shell, application, text, format_):
    application.map("m").set("a", 1)
    assert "folkmoot clear m" in shell(f"import - --into m --replace --format {format_}", 2, text)
    assert application.map("m").keys() == ["a"]


def test_replace_survives_a_concurrent_delete(shell, application, monkeypatch):
    application.map("m").set_many({"a": 1, "b": 1})
    commit = Replacement._commit

    async def delete_first(self, *args):
        await self._map.delete("a")
        return await commit(self, *args)

    monkeypatch.setattr(Replacement, "_commit", delete_first)
    assert replace(shell, {"c": 1}) == (1, True)
    assert application.map("m").keys() == ["c"]


@pytest.mark.parametrize("owner", ["session", "lease"])
def test_replace_keeps_owned_nodes_and_their_ancestors(shell, application, monkeypatch, owner):
    monkeypatch.setattr(import_replace, "BATCH_ENTRIES", 2)
    tree = application.tree("m")
    tree.create("/kept", 1)
    file = shell("export m")
    for path in "/a!/x", "/a/b!", "/a/c/d/e", "/a0", "/kept/old":  # "/a!" sorts before "/a/b"
        tree.create(path, 1, parents=True)
    owned = {"owned": True} if owner == "session" else {"lease": application.lease(60)}
    tree.create("/a/b/mine", 1, parents=True, **owned)
    for options in "--dry-run", "":
        report = json.loads(shell(f"import - --replace --json {options}", stdin=file))
        assert report["resources"][0]["removed"] == 8
    assert [path for path, _ in tree.items()] == ["/a", "/a/b", "/a/b/mine", "/kept"]


def test_replace_keeps_an_owned_node_that_is_created_meanwhile(shell, application, monkeypatch):
    tree, delete = application.tree("m"), Replacement._delete
    tree.create("/kept", 1)
    file = shell("export m")
    tree.create("/a/old", 1, parents=True)

    async def register_first(self, keys):
        await to_thread.run_sync(lambda: tree.create("/a/mine", 1, owned=True))
        return await delete(self, keys)

    monkeypatch.setattr(Replacement, "_delete", register_first)
    report = json.loads(shell("import - --replace --json", stdin=file))
    assert report["resources"][0]["removed"] == 1
    assert [path for path, _ in tree.items()] == ["/a", "/a/mine", "/kept"]


def test_a_file_larger_than_a_request_is_replaced_in_steps(shell, application):
    application.map("m").set("old", "x")
    assert replace(shell, dict.fromkeys("abc", "x" * 400_000)) == (1, False)
    assert application.map("m").keys() == ["a", "b", "c"]


@pytest.mark.heavy
def test_replace_restores_an_export_of_every_keyed_type(shell, application):
    application.map("map").set("a", 1, expires_at=4e9)
    application.counter_map("counts").add("a", 1)
    application.multi_map("multi").put("a", 1)
    application.set("set").add("a")
    application.tree("tree").create("/a", 1)
    application.value("value").set(1)
    application.list("list").append(1)
    before = shell("export --all")
    application.map("map").set_many({"a": 2, "b": 2})
    application.counter_map("counts").add("b", 1)
    application.multi_map("multi").put("a", 2)
    application.set("set").add_many(map(str, range(200)))
    application.tree("tree").create("/a/b/c", 1, parents=True)
    application.list("list").append(2)
    shell("import - --replace", stdin=before)
    assert shell("export --all") == before
    for name in ("map", "counts", "multi", "set", "tree", "value", "list"):
        assert shell(f"clear {name}").isdigit() or name == "list"
        assert shell(f"items {name}") == ""


def test_clear_keeps_watches(shell, application):
    flags = application.map("m")
    flags.set("a", 1)
    with flags.watch() as changes:
        shell("clear m")
        flags.set("b", 1)
        assert [next(changes).key, next(changes).key] == ["a", "b"]


def test_clear_of_other_resources(shell):
    shell("clear typo")
    assert "no resource 'typo'" in shell.stderr
    shell("counter c add")
    assert "counter NAME set N" in shell("clear c", 1)
