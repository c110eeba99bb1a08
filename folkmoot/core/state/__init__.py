"""The replicated state: sessions, the resource directory and each resource's state machine.

`Multiplexer` applies committed batches. It calls a resource's `Machine` with a `Context`, which
provides log time, timers and events.

All servers reach the same state at a given index, by replay or from a snapshot. Changing an entry's
effect, including its error message, therefore requires a feature level.

Pure: no I/O, no clock, no randomness.

May import the core's helper packages and `transport`.
"""
