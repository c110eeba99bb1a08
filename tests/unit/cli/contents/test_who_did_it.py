"""Commands and descriptions name the clients behind instances and queue items."""

import copy
import json

import attrs

import folkmoot.sync


def test_registry_shows_the_client_of_each_instance(shell, server_url):
    with (
        folkmoot.sync.open(server_url, name="web-1") as one,
        folkmoot.sync.open(server_url, name="web-2") as other,
        one.registry("r").register("api", "a:1"),
        other.registry("r").register("api", "b:1"),
        other.registry("r").register("api/v2", "c:1"),
    ):
        found = [json.loads(line) for line in shell("registry r api --clients --json").splitlines()]
        rows = found[0] if isinstance(found[0], list) else found
        assert {row["address"]: row["client"] for row in rows} == {"a:1": "web-1", "b:1": "web-2"}
        assert "web-2" in shell("registry r api/v2 --clients")


def test_the_workers_of_a_queue_are_labelled_tuples(server_url, application):
    item = application.queue("q").put("x")
    with folkmoot.sync.open(server_url, name="worker") as cluster, cluster.queue("q").take():
        description = application.queue("q").describe()
    (worker,) = description.delivered_to
    session, client, number = worker
    assert (worker.session, worker.client, worker.item) == worker == (session, "worker", item)
    assert (client, number, hash(worker)) == ("worker", item, hash(tuple(worker)))
    assert "client='worker'" in repr(worker)
    assert copy.deepcopy(worker).item == item
    assert attrs.asdict(description)["delivered_to"] == (worker,)


def test_explain_shows_what_became_of_failed_items(shell, server_url):
    with folkmoot.sync.open(server_url, name="worker") as cluster:
        jobs = cluster.queue("failing", attempts=2)
        item = jobs.put("x")
        for _ in range(2):
            with jobs.take() as job:
                job.fail(delay=0, reason="no disk")
        jobs.retry(item)
        jobs.discard(item)
    lines = [line.partition("worker ")[2] for line in shell("explain failing").splitlines()]
    assert [line for line in lines if line] == [
        f"returned item {item} after attempt 1: no disk",
        f"dead-lettered item {item} after attempt 2: no disk",
        f"retried item {item}",
        f"discarded item {item}",
    ]
