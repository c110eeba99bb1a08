"""A server's periodic work: compaction, membership changes, fault reports and state comparison.

To keep ordinary turns cheap, `Maintenance` runs its tasks only in turns in which one is due. Each
task reports its next deadline. Code that creates work for a task before that deadline must call
`MaintenanceTimer.request`. A maintenance turn calls `Maintenance.before`, routes and applies
commands as usual, and then calls `Maintenance.after`, which sets the timer.

Start with `scheduler.py`, then read the tasks:

- `storage.py` measures free space, and drives compaction and snapshot transfers. `rescue.py`
  decides which old files to preserve for recovery.
- `members.py` reacts to configuration changes, and drives the `membership` package.
- `limit_survey.py` measures what fills up or expires, and `largest_users.py` finds the cause.
- `fault_reporter.py` reports failed state machines through the log.
- `state_comparison.py` detects diverged replicas, `result_comparison.py` stops serving a custom
  resource whose results differ, and `version_check.py` detects incompatible versions of a custom
  state machine. `Applier` drives these three, because members must compare at the same log index.

Pure: no I/O, no clock, no randomness.

Of the replica's subpackages, it may import `serving` and `membership`.
"""
