"""The server's I/O: event loop, listeners, peer links, disk threads and startup.

`Server` feeds input to the pure `Replica` and carries out its effects through `DiskDriver` and
`Peers`. One task owns all server state; connections, timers and threads queue input for it.
The simulator runs the same `build_replica`, `MemberLoop` and `Housekeeper`, with its own timing.

May import `transport` and any core package except `client` and `session`.
"""
