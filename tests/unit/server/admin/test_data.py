"""The data browser's routes, without a browser or a socket."""

import json
import subprocess
import sys

import attrs
import pytest

import folkmoot
from folkmoot.admin import AdminApp
from folkmoot.client.client import Client
from folkmoot.primitives.values.stored_values import describe_stored, record_codec
from folkmoot.server.admin.app import _DATA_PATHS
from folkmoot.server.admin.data_sources import KINDS
from folkmoot.server.admin.questions import Conversation

pytestmark = pytest.mark.real_time


class Console:
    def __init__(self, node):
        self.node, self.audited = node, []
        self.headers = {"host": "localhost", "x-folkmoot-action": "1"}
        node.server.replica.access_control.record = self.audited.append

    async def request(self, method, path, body=b"", status=200, headers=None):
        sent = []

        async def receive():
            return {"type": "http.request", "body": body}

        async def send(message):
            sent.append(message)

        pairs = [(k.encode(), v.encode()) for k, v in (self.headers | (headers or {})).items()]
        scope = {"type": "http", "method": method, "path": path, "query_string": b""}
        await AdminApp(self.node)(scope | {"headers": pairs}, receive, send)
        text = sent[1]["body"].decode()
        assert sent[0]["status"] == status, text
        return text

    async def post(self, path, status=200, headers=None, **fields):
        body = json.dumps({"name": "x", **fields}).encode()
        text = await self.request("POST", path, body, status, headers)
        return json.loads(text) if status == 200 else text

    async def rows(self, **fields):
        rows, start = [], ""
        while start is not None:
            page = await self.post("/data/entries", start=start, **fields)
            rows, start = rows + page["rows"], page["next"]
        return rows

    async def open(self, key="k", **fields):
        entry = await self.post("/data/entry", key=key, **fields)
        return {"key": key} | {
            one: entry.get(one, "") for one in ("id", "version", "text", "codec")
        }

    async def save(self, entry, status=200, **changes):
        return await self.post("/do/set_entry", status, **entry | changes)

    def configure(self, **settings):
        self.node.config = attrs.evolve(self.node.config, admin=folkmoot.AdminConfig(**settings))


@pytest.fixture
async def console(monkeypatch):
    monkeypatch.setattr("folkmoot.server.admin.app.PAGE_TIMEOUT_S", 1000)
    admin = folkmoot.AdminConfig(anonymous_actions=True, browse_data=True)
    async with folkmoot.Node(folkmoot.NodeConfig(admin=admin)) as node:
        yield Console(node)


@pytest.fixture
async def cluster(console):
    node = console.node
    client = Client(
        [node.client_address], node.transport, folkmoot.ClientConfig(session_timeout_s=600)
    )
    async with client:
        await client.wait_ready()
        yield folkmoot.Cluster(None, None, client=client)


async def test_settings_gate_every_route(console):
    console.configure(anonymous_actions=True)
    assert "data/entries" not in await console.request("GET", "/")
    for path in _DATA_PATHS:
        assert "admin.browse_data" in await console.post(path, 403)
    console.configure(browse_data=True)
    for path in _DATA_PATHS:
        await console.post(path, 403 if path.startswith("/do/") else 200)


async def test_cross_site_and_rebound_requests_are_refused(console):
    for path in _DATA_PATHS:
        await console.post(path, 403, {"sec-fetch-site": "same-site"})
        await console.post(path, 403, {"origin": "http://other.example"})
        await console.post(path, 403, {"origin": "null"})
        assert "admin.allowed_hosts" in await console.post(path, 421, {"host": "site.example"})
    console.configure(browse_data=True, allowed_hosts="a.example, Site.example:80")
    await console.post(
        "/data/entries", 200, {"host": "site.example", "origin": "http://site.example"}
    )
    del console.headers["x-folkmoot-action"]
    await console.post("/data/entries", 403)


async def test_visitors_do_not_get_an_embedded_nodes_permissions(console, cluster):
    await cluster.map("x").set("k", "secret")
    entry = await console.open()
    await cluster.client.directory.command("enforce_rules", True)
    for path in _DATA_PATHS:
        assert "lacks the right" in await console.post(path, 403, **entry)


async def test_browsing_writes_nothing(console, cluster):
    for kind in KINDS:
        await cluster.client.directory.command("open", kind, kind, 1, {})
    index = console.node.server.replica.raft.last_index
    for kind in KINDS:
        assert len(await console.rows(name=kind)) == (kind == "counter")
        assert bool(await console.post("/data/entry", name=kind, key="0")) == (kind == "counter")
    assert await console.post("/data/entries") is None
    await console.save({"id": 1, "key": "k", "version": 0, "text": "1"}, 409)
    assert console.node.server.replica.raft.last_index == index


async def test_paging_and_prefix_search(console, cluster):
    keys = sorted(["", "a\0", "b", *(f"a/{n}" for n in range(120))])
    await cluster.map("x").set_many(dict.fromkeys(keys, 1))
    assert [row["key"] for row in await console.rows()] == keys
    assert [row["key"] for row in await console.rows(prefix="a/")] == keys[2:-1]
    await cluster.list("list").extend(range(60))
    assert [int(row["preview"]) for row in await console.rows(name="list")] == [*range(60)]


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("codec", "value"),
    [
        ("msgpack", {"z": 2**63 + 1, "a": [b"\xff", 1.0, float("nan")], "t": {"$bytes": "x"}}),
        ("json", {"n": -(2**70) - 1, "s": "ü\r\n"}),
        ("json", 4),
        ("bytes", b"\x00\xff"),
        ("bytes", "ü\r\n".encode()),
    ],
)
async def test_saving_preserves_the_bytes_and_ttl(console, cluster, codec, value):
    await cluster.map("x", codec=codec).set("k", value, ttl=500)
    raw = cluster.map("x", codec="bytes")
    before = await raw.entry("k")
    chosen = codec if codec == "bytes" else ""  # clients record every other codec
    await console.save(await console.open(codec=chosen))
    after = await raw.entry("k")
    assert after.value == before.value
    assert after.version > before.version
    assert 400 < after.ttl <= before.ttl


async def test_edits_check_the_version_and_are_audited_without_data(console, cluster):
    flags = cluster.map("x")
    await flags.set("secret key", 1)
    entry = await console.open("secret key")
    await console.save(entry, text='"secret value"')
    assert "was changed or deleted" in await console.save(entry, 409)
    await console.post("/do/delete_entry", 409, **entry)
    assert "already exists" in await console.save(entry, 409, version=0)
    assert "replaced" in await console.save(entry, 409, id=entry["id"] + 1)
    assert await flags.get("secret key") == "secret value"
    await console.post("/do/delete_entry", **await console.open("secret key"))
    assert await flags.size() == 0
    edits = [one.details["operation"] for one in console.audited if one.event == "admin"]
    assert edits == ["set_entry", "delete_entry"]
    assert "secret" not in repr(console.audited)


async def test_an_unanswered_edit_is_audited(console, cluster, monkeypatch):
    async def unanswered(*_):
        raise folkmoot.OutcomeUnknown("no response")

    await cluster.map("x").set("k", 1)
    monkeypatch.setattr(Conversation, "command", unanswered)
    await console.save(await console.open(), 503)
    assert [one.details["outcome"] for one in console.audited] == ["unknown"]


async def test_invalid_input_changes_nothing(console, cluster):
    await cluster.map("x").set("k", 1)
    entry = await console.open()
    for text in "", "on", "[" * 50_000, "1e999", '{"$bytes": 1}', str(2**70), '"\\ud800"':
        await console.save(entry, 400, text=text)
    for change in {"version": -1}, {"version": ""}, {"codec": "pickle"}, {"text": {}}:
        await console.save(entry, 400, **change)
    for body in b"[]", b"\xff", b"[" * 50_000, b'{"name": "\\ud800"}':
        await console.request("POST", "/data/entry", body, 400)
    await console.save(entry, 413, text="1" * (1 << 20))
    await console.save(entry, 409, text=json.dumps("x" * 600_000))
    await console.save(entry, 409, key="k" * 100_000, version=0)
    assert await console.open() == entry


async def test_large_and_undecodable_values(console, cluster):
    await cluster.map("x").set_many({"a": "x" * 1000, "b": "x" * 60_000, "c": "x" * 400_000})
    await cluster.map("x", codec="bytes").set("d", b"\xc1")
    rows = await console.rows()
    assert len(json.dumps(rows)) < 1000
    assert rows[3]["warning"] == "not valid msgpack"
    assert json.loads((await console.open("b"))["text"]) == "x" * 60_000
    truncated = await console.open("c")
    assert len(truncated["text"]) < 3000
    await console.save(truncated, 400)
    await console.post("/do/delete_entry", **truncated)


async def test_an_ambiguous_codec_must_be_chosen(console, cluster):
    flags = cluster.map("x", codec="json")
    await flags.set("k", 4)
    assert (await console.open())["text"] == "4"
    await record_codec(cluster.client, "x", None)
    assert "Codec menu" in (await console.post("/data/entries"))["codec_warning"]
    await console.save(await console.open(), 400, text="50")
    await console.save(await console.open(codec="json"), text="50")
    assert await flags.get("k") == 50
    assert (await describe_stored(cluster.client, "x")).codec is None


async def test_a_codec_is_never_guessed(console, cluster):
    raw = cluster.map("x", codec="bytes")
    await raw.set("k", b"A")
    assert [one["preview"] for one in await console.rows()] == ["b'A'"]
    assert "no recorded codec" in await console.save(await console.open(), 400, text="66")
    await raw.delete("k")
    new = {"id": (await console.post("/data/entries"))["id"], "key": "k", "version": 0}
    assert "no recorded codec" in await console.save(new, 400, text='"hello"')
    await console.save(new, text='"hello"', codec="bytes")
    assert await raw.get("k") == b"hello"
    assert (await describe_stored(cluster.client, "x")).codec is None


async def test_the_first_value_records_its_codec(console, cluster):
    await cluster.client.directory.command("open", "x", "map", 1, {})
    resource = (await console.post("/data/entries"))["id"]
    await console.save({"id": resource, "key": "k", "version": 0, "text": "4", "codec": "json"})
    assert (await describe_stored(cluster.client, "x")).codec == "json"


async def test_tree_edits_leave_no_orphans(console, cluster):
    await cluster.tree("x").create("/a", 1)
    parent = await console.open("/a")
    for key, status in ("b", 400), ("/b/c", 409), ("/a/b", 200):
        await console.save(parent, status, key=key, version=0)
    assert "children" in await console.post("/do/delete_entry", 409, **parent)
    assert "changed" in await console.post("/do/delete_entry", 409, **parent | {"key": "/a/b"})
    await console.post("/do/delete_entry", **await console.open("/a/b"))
    assert [row["key"] for row in await console.rows()] == ["/a"]


async def test_counters_take_only_integers(console, cluster):
    await cluster.counter("x").set(-(2**60))
    await cluster.counter_map("many").add("k", 1)
    for name in "x", "many":
        entry = await console.open(name=name)
        for text, status in ("true", 400), (str(2**63), 400), (str(2**60 + 1), 200), ("1", 409):
            await console.save(entry, status, name=name, text=text)
    assert await cluster.counter("x").get() == 2**60 + 1
    assert await cluster.counter_map("many").get("k") == 2**60 + 1


async def test_sets_values_pairs_and_members(console, cluster):
    await cluster.set("x").add("k")
    await console.save(await console.open(), key="new", version=0)
    assert await cluster.set("x").contains("new")
    await cluster.value("v").set(1)
    await console.save(await console.open("", name="v"), name="v", text="2")
    assert await cluster.value("v").get() == 2
    await cluster.multi_map("m").put("k", "v")
    (pair,) = await console.rows(name="m")
    assert (pair["label"], pair["preview"]) == ("k", '"v"')
    await console.post("/do/delete_entry", name="m", **await console.open(pair["key"], name="m"))
    assert not await cluster.multi_map("m").get("k")
    async with cluster.group("g").join("eu", name="k"):
        assert [row["preview"] for row in await console.rows(name="g")] == ['"eu"']
        await console.save(await console.open(name="g"), 400, name="g")


async def test_a_topic_lists_its_newest_messages_first(console, cluster):
    messages = ["x" * 200_000] * 3 + [*range(55)]
    revisions = [await cluster.topic("x").publish(one) for one in messages]
    assert [int(row["key"]) for row in await console.rows()] == revisions[::-1]
    assert (await console.open(revisions[-1]))["text"] == "54"


async def test_a_retried_dead_letter_cannot_be_discarded(console, cluster):
    queue = cluster.queue("x")
    for value in "ab":
        await queue.put(value)
        await (await queue.obtain()).fail(is_hopeless=True, reason="bounced")
    first, second = [await console.open(row["key"]) for row in await console.rows()]
    await console.post("/do/retry_dead", **first)
    await console.post("/do/discard_dead", 409, **first)
    await console.post("/do/discard_dead", **second)
    assert (await queue.get(), await queue.dead()) == ("a", [])


@pytest.mark.slow
def test_the_app_imports_neither_the_node_nor_the_browser():
    program = "import sys, folkmoot.admin; print(*sys.modules)"
    modules = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    unwanted = (
        "folkmoot.server.node",
        "folkmoot.server.admin.data",
        "folkmoot.primitives.values.stored_values",
    )
    assert [name for name in modules if name.startswith(unwanted)] == []


async def test_a_save_needs_the_recorded_codec(console, cluster):
    limits = cluster.map("x", int)
    await limits.set("k", 50)
    refusal = await console.save(await console.open(codec="json"), 400, text="5")
    assert "records codec msgpack" in refusal
    assert await limits.get("k") == 50
    await console.save(await console.open(codec="msgpack"), text="5")
    assert await limits.get("k") == 5


@pytest.mark.heavy
async def test_large_values_do_not_shrink_a_page(console, cluster):
    keys = [f"{number:02}" for number in range(60)]
    await cluster.map("x").set_many(dict.fromkeys(keys, 1))
    for count in 2, 12:
        for key in keys[:count]:
            await cluster.map("x").set(key, "x" * 300_000)
        rows = (await console.post("/data/entries"))["rows"]
        assert [row["key"] for row in rows] == keys[:50]
        assert rows[-1]["preview"] == ("1" if count == 2 else None)
        assert [row["key"] for row in await console.rows()] == keys
