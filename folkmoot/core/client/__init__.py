"""The client's I/O: runs a session on an event loop and a transport.

`SessionDriver` feeds frames and time to the pure `core.session` and carries out its effects.
`Client` adds the `ResourceHandle` objects through which proxies send commands and queries. A client
belongs to one event loop in one process.

May import `core.session`, the core's helper packages and `transport`.
"""
