"""The replicated state: sessions, the resource directory and each resource's state machine.

Raft orders entries without interpreting them; this package gives them their meaning. The server
passes each committed batch to `Multiplexer.apply`. For each command, the multiplexer uses the
client's `Session` to detect duplicates, finds the `Resource` in the `Directory`, and calls its
`Machine` with a `Context`, which provides log time, deadlines and events. The session stores the
result and any events until the client acknowledges them, so any server can deliver them.

All servers reach the same state at a given index, by replay or from a snapshot. Changing an entry's
effect, including its error message, therefore requires a feature level.

Terms used throughout the package:

- A *batch* is a run of entries that share one log time. It consists of *groups* of entries of one
  kind, such as the commands of one client frame.
- A *claim* is a request for a lock, permit or the like, either waiting or granted.
- An *item* is a piece of a machine's state, such as a key, that is restored from the entry that
  created it. Snapshots store all other state as *records*.
- A resource is *broken* once its machine has failed.
- A session is *leaving* from its end until all its open resources have been notified.
- A session is *cut* when it loses events, usually because its client reads too slowly. The client
  then receives a `resync` event for each affected resource.
- To *touch* a session or resource is to mark it for the next snapshot, before changing it.

Reading order:

- `machine.py` and `contract/`: the interface of a state machine.
- `multiplexer.py`: the entry point. It returns the objects of `apply_results.py` to the server.
- `applying/`, `work_budget.py` and `deadlines.py`: how a batch runs, and where it stops.
- `sessions/`, `leases/`, `resources/` and `access/`: the state that entries change.
- `machine_faults/`: how a failing machine is contained.
- `snapshot_freeze.py` and `restore.py`: saving and loading the state.
- `journal.py`: recent history for `folkmoot explain`, which is not replicated state.

Pure: no I/O, no clock, no randomness.

May import the core's helper packages and foundation modules.
"""
