"""The async API above the primitives. Applications import these names from `folkmoot`.

`opening.open` resolves a URL to a `Cluster`, which owns one client and creates proxies by name.
`Transaction`, `HandOver` and `wait_any` span several resources. This package keeps no replicated
state: every change is a command that goes through the client.

May import `node`, `settings`, `shared`, `history`, `primitives`, `core` and `transport`, and the
OpenTelemetry integration on demand.
"""
