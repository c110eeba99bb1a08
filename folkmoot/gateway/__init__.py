"""The HTTP gateway: a JSON API in front of an ordinary client. Needs the `gateway` extra.

A request passes through `connection` (socket limits), `admission` (Host, Origin, token and body),
`dispatch` and `binding` (parameters) to a handler in `routes`, which receives a `call`.

`clients` keeps one session per token, `leases` holds grants for callers, and `feeds` keeps recent
watch events for `streams`. `app` assembles the API, `https` accepts encrypted connections, and
`server` starts and drains the gateway.

The HTTP API is public. These modules are not.

May import only the public API, with the exceptions that `.importlinter` lists.
"""
