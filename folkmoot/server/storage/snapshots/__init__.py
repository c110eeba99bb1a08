"""Snapshots on disk: their format, compaction and transfer.

Compaction works by log cleaning (Raft dissertation, §5.3). A snapshot consists of items files,
which hold log entries that the state still depends on, and one state file, which holds the rest of
the state and marks which of those entries are live. Finished files never change, so successive
snapshots can share them. `core/snapshot` decides when to compact or transfer.

An item is a piece of state, such as one key of a map. It is owned by the entry that created it, and
identified by that entry's index and an ordinal, because one entry can create several items. An item
dies when a later command supersedes it. An entry is live as long as any of its items is.

Read the modules in this order:

1. `snapshot_blocks.py` and `snapshot_file.py` define the format.
2. `stored_snapshot.py` reads a snapshot. `SnapshotStore` (`snapshot_store.py`) tracks the current
   files, and deletes old ones once no reader needs them.
3. `Compaction` (`compaction.py`) builds the next snapshot from the last one and the log.
   `compaction_plan.py` chooses the files to rewrite, and `snapshot_output.py` writes the new ones.
4. `Archive` (`archive.py`) reads the files for a follower or a backup, and `Incoming`
   (`incoming_snapshot.py`) stores them on the follower.

May import `server.storage`, and what that package may import.
"""
