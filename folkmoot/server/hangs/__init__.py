"""Finds calls into custom state machines that do not return, and ends them.

A thread samples the stacks of the process, so the calls themselves cost nothing extra. Every server
logs a long call. A process that Folkmoot owns also makes the call raise `MachineTimeout`, which
`core/state/machine_faults` then treats like any other exception of a machine.

Read `calls.py` (which frames are a machine's), `watch.py` (timing and logging), `limit.py` (the
time limit) and `interruption.py` (raising inside a call). `shared/hang_exit.py` ends a background
server whose call cannot be interrupted.

May import the server's loop and storage, `runtime` and `core`.
"""
