"""Data structures: `Value`, `Set`, `List`, `MultiMap`, `Tree`, `Counter` and `IdGenerator`.

Those that are built on a map inherit its guarantees for each key.

Within `primitives`, it may import `maps`, `base`, `watching` and `values`.
"""
