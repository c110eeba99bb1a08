"""The server: its event loop, its disk, and the tools that operate on it.

    node.py   assembles a member, to embed in an application or to run as a process
    admin     the HTTP port: console, metrics and health
    offline   backup, restore and recovery of a stopped member's directory
    reports   health reports for the console and the command line
    storage   the log, snapshots and other files of a data directory

The other modules are the event loop, listeners, peer links, disk threads and startup.

`Server` feeds input to the pure `Replica` and carries out its effects. One task owns all server
state. Connections, timers and threads queue input and wake that task, which handles everything
pending in one iteration of its loop, called a turn.

Frames arrive through `IncomingLinks`, and `MemberLoop` runs the turn. The replica sends messages to
other members through `Peers`, and log writes to `DiskDriver`, which reports when they are durable.
Slower disk work, such as compaction, runs on the `Housekeeping` thread.

In reading order:

    the loop      server, member_loop
    the disk      disk_driver, housekeeper, housekeeping, disk_watchdog, unsynced_tail, lost_entries
    the network   incoming_links, peer, link_monitor, conversation
    startup       startup, applied_log, outcomes, missing_machines, joining, migration, downtime
    machines      hangs
    offline use   replay
    memory        memory_upkeep, garbage_collector
    reporting     audit_trail, message_log, progress_report, self_report

The simulator runs the same `build_replica`, `MemberLoop` and `StorageJobRunner`, with its own
timing.

May import `transport`, `runtime` and `core`. Only `node`, `admin` and `offline` may also import
`primitives`, and only `admin` may import `client`.
"""
