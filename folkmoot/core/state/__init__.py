"""The replicated state: sessions, the resource directory and each resource's state machine.

`Multiplexer` applies committed batches. It calls a resource's `Machine` with a `Context`, which
provides log time, timers and events.

All servers reach the same state at a given index, by replay or from a snapshot. Changing an entry's
effect, including its error message, therefore requires a feature level.

Reading order:

- `machine.py` and `contract/`: the interface of a state machine.
- `multiplexer.py`: the entry point. It returns the records of `apply_results.py` to the server.
- `applying/`, `work_budget.py` and `deadlines.py`: how a batch runs, and where it stops.
- `sessions/`, `leases/`, `resources/` and `access/`: the state that entries change.
- `machine_faults/`: how a failing machine is contained.
- `snapshot_freeze.py` and `restore.py`: saving and loading the state.
- `journal.py`: recent history for `folkmoot explain`, which is not replicated state.

Pure: no I/O, no clock, no randomness.

May import the core's helper packages and `transport`.
"""
