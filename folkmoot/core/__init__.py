"""The replicated core: consensus, storage, sessions, and the loops that drive them.

`server` and `client` run the event loops, and `storage` does the disk I/O. The logic that they
drive is pure: `replica`, `raft`, `state`, `snapshot` and `budget` on a server, and `session` in a
client.

`config`, `errors`, `types` and `diagnostics` are the foundation, which any package may import.
`protocol`, `runtime` and `util` are the helper packages, shared by client and server.

The core may import only `transport`. State machines are registered at startup, so it never imports
a primitive. This file must import nothing, because it runs before every foundation module.
"""
