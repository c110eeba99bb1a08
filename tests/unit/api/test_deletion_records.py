"""`explain` and the audit log record bulk deletions, without their keys."""

import json

import pytest

import folkmoot
from folkmoot.cli.local.processes import free_ports
from folkmoot.core.replica.membership import lifecycle
from folkmoot.core.state import journal

pytestmark = pytest.mark.real_time

KEYS = {f"secret/{n}": n for n in range(3)}


async def filled(cluster, kind):
    proxy = getattr(cluster, kind)("r")
    for key, n in KEYS.items():
        match kind:
            case "set":
                await proxy.add(key)
            case "list":
                await proxy.append(key)
            case "multi_map":
                await proxy.put("secret", n)
            case "tree":
                await proxy.create("/secret" * (n + 1), n)
            case "queue":
                await proxy.put(key)
            case _:
                await proxy.set(key, n)
    return proxy


async def in_a_transaction(cluster, proxy):
    async with cluster.transaction() as transaction:
        transaction.do(proxy.set, 0, 5)
        transaction.do(proxy.clear)


@pytest.fixture
def node(tmp_path, monkeypatch):
    monkeypatch.setattr(lifecycle, "ALONE_S", 0)  # no earlier cluster can claim it
    client, peer = (f"127.0.0.1:{port}" for port in free_ports(2))
    audit = folkmoot.AuditConfig(directory=str(tmp_path))
    config = folkmoot.NodeConfig(client_address=client, peer_address=peer, audit=audit)
    return folkmoot.Node(config)


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("kind", "operation", "delete"),
    [
        *(
            (kind, "clear", lambda _, r: r.clear())
            for kind in ("map", "sorted_map", "counter_map", "set", "multi_map", "list")
        ),
        ("list", "clear", in_a_transaction),
        ("map", "delete_prefix", lambda _, r: r.delete_prefix("secret/")),
        ("map", "delete_many", lambda _, r: r.delete_many([*KEYS, "absent"])),
        ("multi_map", "delete_prefix", lambda _, r: r.delete("secret")),
        ("tree", "delete", lambda _, r: r.delete("/secret", recursive=True)),
        *(
            (kind, None, lambda cluster, _: cluster.delete("r"))
            for kind in ("map", "list", "queue")
        ),
    ],
)
async def test_a_deletion_has_its_client_index_and_count(node, tmp_path, kind, operation, delete):
    async with node, folkmoot.open(f"folkmoot://{node.client_address}", name="ann") as cluster:
        await delete(cluster, await filled(cluster, kind))
        (event,) = (await cluster.explain("r")).happenings
    line = (tmp_path / "resources.jsonl").read_text()
    assert event.text.startswith("ann deleted")
    assert "3 entries" in event.text
    assert f"(index {event.index})" in event.text
    record = json.loads(line)
    found = [record.get(field) for field in ("name", "client", "operation", "count", "index")]
    assert found == ["r", "ann", operation, 3, event.index]
    assert "secret" not in line + repr(event)


async def test_dead_letters_and_the_backlog_of_a_cursor_are_audited(node, tmp_path):
    async with node, folkmoot.open(f"folkmoot://{node.client_address}") as cluster:
        jobs, news = cluster.queue("jobs", attempts=1), cluster.topic("news", count=1)
        async with news.cursor("secret", since=0):
            pass
        for n in range(3):
            await news.publish(n)
            await jobs.put(n)
            async with jobs.take() as job:
                await job.fail()
        await jobs.discard()
        await news.delete_cursor("secret")
        assert (await cluster.explain("jobs")).happenings[-1].text.endswith("dead letters (3)")
    records = map(json.loads, (tmp_path / "resources.jsonl").read_text().splitlines())
    counts = {one["operation"]: one["count"] for one in records if one["event"] == "bulk deletion"}
    assert counts == {"discard": 3, "delete_cursor": 2}


async def test_nothing_is_recorded_if_nothing_is_deleted(node, tmp_path):
    async with node, folkmoot.open(f"folkmoot://{node.client_address}") as cluster:
        proxy = await filled(cluster, "map")
        await proxy.delete_many(["absent"])
        await proxy.delete_prefix("absent")
        with pytest.raises(folkmoot.NotDone):  # noqa: PT012
            async with cluster.transaction() as transaction:
                transaction.do(proxy.clear)
                transaction.do(cluster.map("other").delete, "absent")
        assert not (await cluster.explain("r")).happenings
    assert not (tmp_path / "resources.jsonl").exists()


def test_batches_share_the_first_index_and_outlast_small_deletions():
    kept = journal.Journal()

    def delete(time, index, session, count):
        note = (time, index, "bulk deletion", session, "", 0, count, "delete_prefix", "")
        kept.note_deletion("r", note, 1000)

    delete(0, 1, 7, 1000)  # complete, although its last batch was full
    for index in range(2, 302):
        delete(60_000 + index, index, 7, 1000)
    delete(61_000, 302, 8, 2)
    for index in range(303, 900):
        delete(61_000, index, 7, 5)
    found = [(one[1], one[6]) for one in kept.explain("r")["happenings"]]
    assert found[:2] == [(1, 1000), (2, 300_005)]
