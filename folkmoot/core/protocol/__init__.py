"""Formats and records that clients, consensus, replicated state and storage exchange.

The main ones are `Batch` (log entries), `FrameType` (client frames), `Write` (a disk operation) and
`Frozen` (a snapshot's state). Other releases read the encoded forms, so changing one requires a
feature level (`levels.py`) or a new format version.

Pure: no I/O, no clock, no randomness.

May import only `transport` and the foundation modules.
"""
