"""A server's logic, without its event loop.

`Replica` creates the parts and runs them in order, once per turn. A turn never awaits. Each part
receives its collaborators as arguments, and none imports `Replica`. `LocalMember` holds their
common state, `Router` gets commands into the log, `SpaceMonitor` admits entries to the disk,
`Applier` applies them, and `ports.py` defines the interfaces to storage and peers.

Pure: no I/O, no clock, no randomness.

May import `core.raft`, `core.state`, `core.snapshot`, `core.budget` and the layers below them.
"""
