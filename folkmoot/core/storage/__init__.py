"""The data directory: log segments, term and vote, snapshots, backups and encryption.

`LogStore` combines the segments, hard state and manifest; `recovery.py` reads them at startup.
`SnapshotStore` manages snapshot files, and `StorageWriter` groups pending writes into one sync.
`Files` is the interface to the disk; `memory.py` implements it with injectable faults.

A failed log write is never retried (`FailStop`). Files of every release must stay readable;
docs/internals/storage.md has the formats.

May import `core.budget`, the core's helper packages and `transport`.
"""
