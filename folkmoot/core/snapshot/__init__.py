"""Decides when to compact the log, and transfers, installs and backs up snapshots.

Pure: no I/O, no clock, no randomness.

Each server compacts independently. `CompactionPolicy` freezes the state at the end of a log segment
and has the storage write it as a snapshot. `LogTrimmer` then removes the log that it replaces.

A follower that needs removed entries gets the snapshot instead. The leader's `SnapshotSender` pins
the snapshot's files as an archive, and offers the archive's table, which lists those files. The
follower's `SnapshotReceiver` requests the chunks that it lacks, and `SnapshotInstall` restores the
state and switches to it. `Backups` serves archives to clients. `Snapshots` coordinates all four.

Disk work is described as job objects, which the server runs outside its loop. In reading order:

    compaction   compaction_states, compaction_policy, replay_trigger, log_trimming, jobs
    transfer     frames, snapshots, sender, archive_reads, receiver, install, trace
    backups      backups, contents, bootstrap, new_cluster

docs/internals/storage.md describes the files.

May import `core.raft`, `core.state`, `core.budget` and the layers below them.
"""
