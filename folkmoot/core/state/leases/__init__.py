"""Replicated leases: owners of grants and keys that have no connection.

`table.py` has the leases and their clock, and `commands.py` the directory's operations on them.

Pure: no I/O, no clock, no randomness.

May import `core.state`, except for the resource directory and what drives it.
"""
