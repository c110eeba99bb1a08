"""A server's periodic work: compaction, membership changes, fault reports and state comparison.

`Maintenance` (`scheduler.py`) runs the tasks only in turns in which one is due. Code that creates
work for a task must therefore call `MaintenanceTimer.look`.

Pure: no I/O, no clock, no randomness.

Of the replica's subpackages, it may import `serving` and `membership`.
"""
