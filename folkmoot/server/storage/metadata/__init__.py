"""The small files of a data directory, one module each, in reading order.

- `manifest.py` lists the files of the log and the snapshot. It is replaced atomically, which
  commits each truncation, compaction or new segment.
- `hard_state.py` stores Raft's term and vote in two slots that are synced one after the other, so
  a torn write leaves one of them intact.
- `outcomes_file.py` records what the applied entries did, so that a replay can be compared.
- `applied_file.py` records how far the log was applied. That lets a starting server detect changed
  machine code that fails on an entry which used to succeed.
- `known_faults.py` lists the state machine calls that an operator has quarantined.

May import `server.storage`, and what that package may import.
"""
