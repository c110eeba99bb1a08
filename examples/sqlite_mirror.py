"""Mirror a map into SQLite, applying each change exactly once even if the process is killed.

    export FOLKMOOT_URL=shared://./data
    python examples/sqlite_mirror.py mirror.db      then: folkmoot set prices tea 4 --type int

The position is stored in the same SQL transaction as the changes. `batches()` never splits a write,
which matters because all keys of one write share a revision.
"""

import json
import sqlite3
import sys
from contextlib import closing, suppress

import folkmoot
import folkmoot.sync

SCHEMA = """
CREATE TABLE IF NOT EXISTS prices (key TEXT PRIMARY KEY, value TEXT);
CREATE TABLE IF NOT EXISTS journal (revision INTEGER, key TEXT, value TEXT);
CREATE TABLE IF NOT EXISTS position AS SELECT 0 AS revision;
"""


def apply(db: sqlite3.Connection, change: object) -> None:
    """Apply one event. The journal would show a change that was repeated or lost."""
    match change:
        case folkmoot.Changed(key, value, _, revision):
            db.execute("REPLACE INTO prices VALUES (?, ?)", (key, json.dumps(value)))
            db.execute("INSERT INTO journal VALUES (?, ?, ?)", (revision, key, json.dumps(value)))
        case folkmoot.Deleted(key, _, _, revision):
            db.execute("DELETE FROM prices WHERE key = ?", (key,))
            db.execute("INSERT INTO journal VALUES (?, ?, NULL)", (revision, key))
        case folkmoot.Resync(snapshot, revision):  # the history does not reach back far enough
            db.execute("DELETE FROM prices")
            rows = [(key, json.dumps(value)) for key, value in snapshot.items()]
            db.executemany("INSERT INTO prices VALUES (?, ?)", rows)
            db.execute("INSERT INTO journal VALUES (?, NULL, NULL)", (revision,))


def main(path: str) -> None:
    """Follow the map until interrupted."""
    with closing(sqlite3.connect(path)) as db, folkmoot.sync.open() as cluster:
        db.executescript(SCHEMA)
        (position,) = db.execute("SELECT revision FROM position").fetchone()
        prices = cluster.map("prices")
        # `map(history=)` applies only to a new map, and a writer may already have created this one.
        prices.configure(history=100_000)
        with prices.watch(since=position).batches() as batches:
            for batch in batches:
                with db:
                    for change in batch:
                        apply(db, change)
                    db.execute("UPDATE position SET revision = ?", (batch[-1].revision,))
                print("mirrored up to revision", batch[-1].revision, flush=True)


if __name__ == "__main__":
    with suppress(KeyboardInterrupt):
        main(sys.argv[1] if sys.argv[1:] else "mirror.db")
