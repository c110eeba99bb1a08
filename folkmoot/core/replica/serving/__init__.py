"""Serves client connections, from the handshake to the last result.

`Clients` dispatches frames to `ClientSessions`, `CommandGate` and `ReadGate`. `ClientOutput` sends
each session's results and events in log order. `Backlog` bounds the work per client and per turn.

Pure: no I/O, no clock, no randomness.

Of the replica's subpackages, it may import only `membership`.
"""
