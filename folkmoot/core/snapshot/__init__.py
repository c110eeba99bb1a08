"""Decides when to compact the log, and transfers, installs and backs up snapshots.

`CompactionPolicy` schedules compaction, and `LogTrimmer` removes the replaced log. `Snapshots`
coordinates `SnapshotSender` and `SnapshotReceiver`; the receiver requests what it lacks. Disk work
is described as values (`jobs.py`) that the server runs.

Pure: no I/O, no clock, no randomness.

May import `core.raft`, `core.state`, `core.budget` and the layers below them.
"""
