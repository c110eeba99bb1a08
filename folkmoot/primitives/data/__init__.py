"""Data structures: `Value`, `Set`, `List`, `MultiMap`, `Tree`, `Counter` and `IdGenerator`.

Each primitive has a client proxy in `NAME.py`, which states its guarantees, and a replicated state
machine in `NAME_machine.py`, which applies the proxy's commands and publishes events.

Start with `counter.py` and `counter_machine.py`, a small but complete example. `IdGenerator` builds
on the counter, and `List` has an independent machine. `Value`, `Set`, `MultiMap` and `Tree` store
their data in a map, and inherit its guarantees for each key (`maps/map.py`).

Within `primitives`, this package may import `maps`, `base`, `watching` and `values`.
"""
