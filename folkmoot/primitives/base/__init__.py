"""Base classes for proxies and state machines. `folkmoot.kit` exports the public ones.

    Proxy                     sends commands and queries
    Held, HeldMachine         grants that a session holds, ordered by a `GrantQueue`
    Waiting, WaitingMachine   commands that wait for a condition
    ConfigurableMachine       settings that can change after the resource is created

A command that may have to wait carries a request number, which the client chooses. The machine
either returns the outcome at once, or stores the request and later sends an event with that number.
The client also uses the number to withdraw the request.

Read `proxy.py` first. Then read `grant_queue.py`, `grant_machine.py` and `grant_proxy.py` for
grants, or `waiting_machine.py` and `waiting.py` for conditions.

Fencing tokens strictly increase. Custom machines inherit from these classes, so a change in their
replicated behaviour requires a new feature level, which takes effect only when every server
supports it.

Within `primitives`, this package may import `grants`, `watching`, `values` and the maps' expiry
encoding.
"""
