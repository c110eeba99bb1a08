"""A deterministic simulator of a whole cluster, with its clients, faults and checks.

Raft, the server loop, sessions, the state machines, the log store and the client's session code are
the real ones. Time, the network, disks and applications are simulated. A run uses no real clock,
thread or file, and does not depend on hash order, so a seed gives the same trace on every host.

A seed determines the `Options`, which a `Simulation` (called `world` in the other modules) runs.
The result is an `Outcome` with the trace's hash, or a `Failure` with a command that replays the
run. "True time" is the scheduler's time; each server and client sees only its own drifting clock. A
"life" lasts from one start of a server or client until its next crash or stop.

Read docs/internals/simulation.md, and then the modules in this order:

    simulation.py, options.py            the phases of a run, and its mix of faults
    scheduler.py                         virtual time and clocks
    network.py, links.py, peer_link.py   connections that stall and break
    member.py, disk.py, housekeeping.py  a server, its in-memory disk and its background jobs
    client.py, application.py            a client and its random workload
    nemesis.py                           fault injection
    checks/                              one checker for each property
    campaign.py, shrink.py, picture.py   run many seeds, minimize a failure, draw a run

A new check is a `Checker` that is listed in `catalogue.py`. A new fault needs:

1. A rate in `Options`, drawn at the end of `_draw_later_faults` so that stored seeds stay valid.
2. A `Nemesis` method, listed in `faults_of`. Undo lasting effects in `Simulation._heal`.
3. A counter in `SOMETIMES` (`trace.py`), a symbol in `MARKS` (`picture.py`), and any dependencies
   in `_NEEDS` (`shrink.py`).

The two final checks of progress exempt some runs, so the output shows how often they applied. A run
of 20 or more seeds fails if either applied in fewer than half. `--tail 400` shows more of the trace
of a failure.
"""
