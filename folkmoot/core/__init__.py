"""The replicated core: consensus, storage, sessions, and the loops that drive them.

Every primitive is a state machine, and all of them share one Raft log. An instance of a machine,
such as one named lock, is a resource. The core orders commands, stores them, and applies each
command of a session once, even if the client retries it.

Decisions are made by pure code, which takes messages and the time as input and does no I/O itself.
The simulator can therefore run it deterministically.

    raft      pure    elections, log replication and linearizable reads
    state     pure    the `Multiplexer`, which applies entries to sessions and resources
    replica   pure    one member: connects Raft, the state, clients and other members
    snapshot  pure    when to compact the log; snapshot transfers and backups
    budget    pure    decisions about free disk space and memory
    session   pure    a client's session: sequence numbers, retries and keep-alives
    storage   I/O     the log, snapshots and other files of a data directory
    server    I/O     the event loop, connections and threads that drive a replica
    client    I/O     the event loop and connections that drive a session

The path of a write:

1. `session` numbers the command, and `client` sends it to a server.
2. `server` passes the frame to `replica`, which validates it and routes it to the leader.
3. The leader appends the commands of one turn (one iteration of its loop) to the log as a batch.
   `raft` replicates the batch, and `storage` makes it durable.
4. Once the batch is committed, `state` applies it on every member.
5. The client's server sends the result, and `session` completes the call.

Start with docs/architecture.md. Then read the overviews of `raft`, `state`, `replica`, `storage`
and `server`, followed by `session` and `client`.

`config`, `errors`, `types` and `diagnostics` are the foundation, which any package may import.
`cancellation`, `protocol`, `runtime` and `util` are helper packages, shared by client and server.

The core may import only `transport`. State machines are registered at startup, so it never imports
a primitive. This file must import nothing, because it runs before every foundation module.
"""
