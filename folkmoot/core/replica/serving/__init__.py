"""Serves client connections, from the handshake to the last result.

Any member can serve clients, and answers them from the state that it has applied itself. The work
per client and per turn is bounded, so that no client can starve the others or delay heartbeats.

A request takes this path, which is also a good reading order:

1. `clients.py` receives frames from a `ClientConnection` (`connection.py`), and dispatches them
   when `backlog.py` schedules them.
2. `handshake.py` handles HELLO, and `sessions.py` opens, resumes and closes sessions.
   `shared_workers.py` tracks the releases of the clients that may have to start a server.
3. `command_gate.py` admits commands, with the help of `access_control.py` and `admission.py`.
   It either refuses a frame, or replaces each rejected command with a *marker*: an entry that uses
   the command's sequence number and only returns the error. Accepted frames go to
   `OutstandingCommands`, and from there to the log.
4. `read_gate.py` admits reads. They wait in `read_queue.py` until the local state satisfies their
   consistency level. `instant_reads.py` is a fast path for a sole voter.
5. `output.py` writes to the links that have buffer space. `session_delivery.py` supplies each
   session's results and events in log order.

See docs/internals/sessions.md for the session protocol, and docs/internals/wire.md for the frames.

Pure: no I/O, no clock, no randomness.

Of the replica's subpackages, it may import only `membership`.
"""
