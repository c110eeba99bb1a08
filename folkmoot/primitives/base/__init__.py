"""Base classes for proxies and state machines. `folkmoot.kit` exports the public ones.

    Proxy                     sends commands and queries
    Held, HeldMachine         grants that a session holds, ordered by a `GrantQueue`
    Waiting, WaitingMachine   commands that wait for a condition

Fencing tokens strictly increase. Custom machines inherit from these classes, so a change in their
replicated behaviour requires a program feature level.

Within `primitives`, it may import `grants`, `watching`, `values` and the maps' expiry encoding.
"""
