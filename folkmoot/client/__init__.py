"""The client: runs a session on an event loop and a transport. It knows no primitive.

`SessionDriver` feeds frames and time to the pure `client.session` and carries out its effects.
`Client` adds the `ResourceHandle` objects through which proxies send commands and queries. A client
belongs to one event loop in one process.

A command takes this path:

1. `ResourceHandle.send` creates a `Call`, and the driver queues it in the session.
2. The driver takes a *turn*: one synchronous pass over received frames, timers and effects.
   `Connections` writes the resulting frames to the server.
3. The response arrives in the inbox of `Connections`, which triggers another turn. That turn
   completes the `Call`, and wakes the task that awaits it.

Events and state changes take the same path back, to the request table and the handles' listeners.

Read `driver`, `connections`, `resource` and `client` first. The other modules support:

- Timeouts, retries and background loops: `deadline`, `background`, `call_hook`.
- Transactions: `command_collector`, `open_transactions`.
- Code that holds a grant: `blocks`, `unreported`.
- Forks and process lifetimes: `process_check`, `session_proofs`.
- Monitoring: `observers`, `telemetry`, `opentelemetry`, `observed`, `stats`, `explanation`.
- Finding the cluster: `url`.

See also docs/internals/client.md.

May import `transport`, `runtime`, and the core's helper packages and foundation modules.
"""
