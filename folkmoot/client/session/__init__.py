"""The client protocol: sequence numbers, retries, keep-alives and server selection.

`SessionClient` takes calls, frames and the time, and returns `SessionEffects`, which `client`
or the simulator performs. A session outlives its connections, and gives three guarantees:

- A command takes effect at most once, because a resent command keeps its sequence number.
- Each event is delivered once, in log order.
- The session's local deadline passes before the servers can expire it, so the application learns
  that its locks are lost before a timeout gives them to another client.

A `Command` names its resource through a `Target`, and waits in the outbox of the `Pipeline`. The
`Sender` sends it on the connection that the `Connector` has chosen. `Traffic` matches the response
to the command, and appends the command to `SessionEffects.answers`. A `Query` takes the same path
through `Reads`, but has no sequence number.

Read the modules in this order:

1. `session` and `effects`: the life cycle of a session, with its inputs and outputs.
2. `pipeline`, `queries`, `events` and `traffic`: commands, reads and events. Then `resources`,
   `codec_state`, `congestion` and `cancellations` for their details.
3. `liveness`: keep-alives, the local deadline, and the detection of a failed server.
4. `connector`, `addresses`, `own_cluster` and `standby`: server selection and failover. Then
   `renewal` and `refusal`, for changed credentials and refused clients.
5. `requests`, `claim_states`, `lease_states`, `outcomes`, `retry` and `timeouts`: bookkeeping for
   the primitives and the driver.
6. `loan`: the fast path of the blocking API.

See also docs/internals/client.md and docs/internals/sessions.md.

Pure: no I/O, no clock, no randomness.

May import the core's helper packages and foundation modules.
"""
