"""The file operations on which storage is built.

Storage code reaches the disk through the `Files` protocol, so the same code runs in production and
under simulated faults. Start with `files.py`, which states what survives a crash and provides
`replace_file`. There are four implementations:

- `DirectoryFiles` (`files.py`) uses a real directory, which `directory_lock.py` locks.
- `GuardedFiles` (`guarded.py`) wraps a server's real directory, and handles the changes by other
  programs that `file_watch.py` notices.
- `MemoryFiles` (`memory.py`) keeps files in memory.
- `OverlayFiles` (`scratch_copy.py`) reads one directory and sends all writes to another.

May import `server.storage`, and what that package may import.
"""
