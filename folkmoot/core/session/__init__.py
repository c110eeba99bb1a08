"""The client protocol: sequence numbers, retries, keep-alives and server selection.

`SessionClient` takes calls, frames and time, and returns effects for `core.client`. A retried
command keeps its sequence number, so it takes effect at most once. The local session deadline
passes before the servers can expire the session.

Pure: no I/O, no clock, no randomness.

May import the core's helper packages and `transport`.
"""
