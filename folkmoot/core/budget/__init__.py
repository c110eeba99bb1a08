"""Budgets: every decision about free disk space and free memory.

A server must not attempt a log write that fails, or run out of memory. Other packages measure the
free space, pass the measurement to a budget, and obey the limits that it computes. Each budget has
a reserve that must stay free. Below it, the disk or memory is "low", and the budget reports a
`Shortage`, which can make the leader reject new data.

In reading order:

    reserve.Reserve         the thresholds that both budgets share
    disk.DiskBudget         one per server, owned by its loop: the reserve, the rate of log growth,
                            and how much log to retain
    disk.DiskSpace          one immutable measurement, which a worker thread takes before it writes
    compaction_estimate     how much space the next compaction needs
    majority                which member's disk limits the cluster, and which members should lead
    memory.MemoryBudget     one per server: the reserve, and limits for buffers and restores
    host                    functions for commands and reports, which have no running server
    startup                 whether a server has the memory to start

Invariants:

- Disk space goes first to the log, then to compaction and an incoming snapshot, then to new writes,
  and last to log retained for followers.
- Other programs share the disk, so no allowance is permanent: each measurement replaces the last.
- No other module does arithmetic on free space (tests/unit/core/budget/test_single_owner.py).

The package is pure. It may import only the core's helper packages and foundation modules.
"""
