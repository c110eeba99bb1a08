"""Formats and records that clients, consensus, replicated state and storage exchange.

Those layers share these types so that they need not import each other. Other releases read the
encoded forms, so changing one requires a feature level or a new format version.

The main modules, in the order in which a command passes through them:

    client_frames.py    the client sends the command in a COMMANDS frame (`FrameType`)
    batch.py            the leader puts the frame's body into a `Batch` of log entries
    log_write.py        Raft asks the storage to append the batch, with a `Write`
    snapshot_data.py    at a compaction, the applied state is handed to the storage as `Frozen`
    snapshot_files.py   an `ArchiveTable` lists the resulting files for followers and backups

Below them, `codec.py` decodes untrusted msgpack safely, `frame.py` splits a stream into frames,
`link.py` has the contracts of every transport, and `address.py` parses addresses.

Read `levels.py` and `releases.py` next, for how formats change during an upgrade. Each remaining
module defines the records of one feature. docs/internals/wire.md describes the wire protocol.

Pure: no I/O, no clock, no randomness.

May import only the foundation modules.
"""
