"""Durable storage for one member: its Raft log, term and vote, and snapshot.

`LogStore` is the server's view of a data directory. Raft's writes reach it through `StorageWriter`,
which combines all pending writes into one sync. Entries are appended to log segments. Compaction
later copies the entries that are still live into snapshot files, so that old segments can be
deleted. The manifest lists the current files of both kinds: new files are made durable first, and
take effect when the manifest is atomically replaced.

A failed log write is never retried, because the disk's contents are then unknown (`FailStop`).
Files of every release must stay readable; docs/internals/storage.md has the formats.

Read the package in this order:

1. `runtime/data_layout.py` names the files, and `disk/` defines the operations on them.
2. `metadata/` has the manifest, the term and vote, and other small files.
3. `log/` stores the entries. `log_store.py` and `writer_thread.py` complete the write path.
4. `recovery.py` verifies and repairs a directory at startup. `examination.py` only reports on one.
5. `snapshots/` compacts the log, and stores snapshots from other members.
6. `backups/` has backup files and restore points.

`keyring.py` and `cipher.py` provide encryption at rest.

May import `runtime`, `core.budget`, and the core's helper packages and foundation modules.
"""
