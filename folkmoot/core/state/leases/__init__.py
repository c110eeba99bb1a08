"""Replicated leases, which own grants and keys without needing a connection.

A `Lease` is a kind of `Session`, so machines need no special support for it. A client sends
commands on the lease's behalf through its own session, and the machine sees the lease as the
caller. When the lease expires or is revoked, it is cleaned up like any other session.

Read `table.py` for leases and their clock, then `commands.py` for the directory's operations.

Pure: no I/O, no clock, no randomness.

May import `core.state`, except for the resource directory and the modules that call it.
"""
