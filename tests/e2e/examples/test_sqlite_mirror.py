"""The SQLite mirror applies each change once through kills, failovers and compactions."""

import itertools
import random
import sqlite3
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

import folkmoot.sync
from folkmoot.testing import three_servers
from tests.support.examples import EXAMPLES, lines_of


def write_until(stop, cluster):
    prices, journal = cluster.map("prices", history=100_000), []
    for number in itertools.takewhile(lambda _: not stop.wait(0.02), itertools.count()):
        values = {f"item {key}": number for key in range(30)}
        revision = prices.set_many(values)
        journal += [(revision, key, str(number)) for key in values]
        journal.append((prices.delete("item 7"), "item 7", None))
    return journal


@pytest.mark.rotating
def test_each_change_is_applied_once(tmp_path, monkeypatch):
    monkeypatch.setenv("FOLKMOOT_STORAGE_COMPACTION_LOG_BYTES", "8192")
    monkeypatch.setenv("FOLKMOOT_STORAGE_SEGMENT_BYTES", "8192")
    path, stop = tmp_path / "mirror.db", threading.Event()
    command = str(EXAMPLES / "sqlite_mirror.py"), str(path)
    config = folkmoot.ClientConfig(session_timeout_s=60)
    with (
        three_servers() as servers,
        folkmoot.sync.open(servers.url, config=config) as cluster,
        ThreadPoolExecutor() as pool,
    ):
        writing = pool.submit(write_until, stop, cluster)
        try:
            for life in range(6):
                with lines_of(servers.url, *command) as (process, lines):
                    next(line for line in lines if line.startswith("mirrored"))
                    if life % 2:
                        servers.kill_leader()
                        servers.restart()
                    time.sleep(random.random() / 10)
                    process.kill()
        finally:
            stop.set()
        expected = writing.result()
        last = cluster.map("prices").set("last", 0)
        with lines_of(servers.url, *command) as (_, lines):
            next(line for line in lines if line.strip() == f"mirrored up to revision {last}")
        items = [(key, str(value)) for key, value in cluster.map("prices").items()]
        for server in servers._cluster.servers:
            assert list(server.directory.rglob("prefix/*")), "a server has never compacted"
    with closing(sqlite3.connect(path)) as db:
        assert db.execute("SELECT * FROM journal").fetchall() == [*expected, (last, "last", "0")]
        assert db.execute("SELECT * FROM prices ORDER BY key").fetchall() == items
