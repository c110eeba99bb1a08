"""The logic of one server: it connects Raft, the replicated state, storage and clients.

A driver (`server`, or the simulator) passes inputs to a `Replica` and calls `turn`. A *turn*
is one iteration of the server's main loop. It handles the pending inputs in bulk and never awaits,
so nothing here needs a lock. `Replica` creates its components and passes each one its
collaborators. None of them imports `Replica`: their shared state is in `LocalMember`, and
`ports.py` defines their interfaces to storage and to the other members.

A write takes this path:

1. `CommandGate` validates a client's frame. Its commands form a *group*: consecutive log entries
   that are encoded together.
2. `OutstandingCommands` holds the group until it is applied, in case it must be resent.
3. `Router` forwards the group to the leader, whose router proposes several groups to Raft as one
   *batch*. `SpaceMonitor` checks that the disk has space for the batch.
4. `Applier` applies the committed batch to the `Multiplexer`, the root of the replicated state.
5. `ClientOutput`, on the server that received the frame, sends the results to the client.

Reads bypass the log (`serving/read_queue.py`).

Start with `Replica.turn` in `replica.py`, then read `outstanding_commands.py`, `routing.py` and
`applier.py`. Each subpackage has its own overview: `serving` (client connections), `membership`
(bootstrapping, joins and upgrades), `maintenance` (periodic tasks) and `admin` (operators'
requests). docs/architecture.md shows the surrounding layers.

Pure: no I/O, no clock, no randomness.

May import `core.raft`, `core.state`, `core.snapshot`, `core.budget` and the layers below them.
"""
