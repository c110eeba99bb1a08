"""The pure core: consensus, replicated state, formats, errors and configuration.

Every primitive is a state machine, and all of them share one Raft log. An instance of a machine,
such as one named lock, is a resource. The core orders commands, and applies each command of a
session once, even if the client retries it.

Code belongs here if it uses no I/O, clock, thread or event loop. It takes messages and the time as
input and returns its effects as data, so the simulator can run it deterministically.
`folkmoot.server` carries out those effects. From the top layer down:

    replica    one member: connects Raft, the state, clients and other members
    snapshot   when to compact the log; snapshot transfers and backups
    raft       elections, log replication and linearizable reads
    state      the `Multiplexer`, which applies entries to sessions and resources
    budget     decisions about free disk space and memory
    protocol   frames, encodings and records that the layers exchange
    util       general data structures

`protocol` and `util` are the helper packages. `config`, `errors`, `types` and `diagnostics` are the
foundation, which any package may import. `client` only holds two public module paths.

Start with docs/architecture.md. Then read the overviews of `raft`, `state` and `replica`.

The core imports no other package of Folkmoot. State machines are registered at startup, so it needs
no primitive. This file must import nothing, because it runs before every foundation module.
"""
