"""Real servers and clients under real faults: `make faults`. See docs/internals/faults.md.

`--second` overlaps any fault with a kill, pause, partition or `silent-all`, as `mixed` does.
`--client-bug NAME` injects a planted bug into the clients.

Each client increments a probe counter 20 times a second. In the report, "leader loss to next write"
runs from just before the fault to the result of each client's first subsequent probe. The report
also shows how many sessions had to survive. Ten or more cells fail if fewer than half had any.
"""
