"""Maps: `Map`, `SortedMap` and `CounterMap`, with their listings, watches and local views.

Other primitives build on `MapMachine` and the `Mapped` proxy. Keys are strings, in code point
order. Each stored item is owned by a log entry, which compaction relies on (`_map_compaction.py`).

Within `primitives`, it may import `base`, `watching` and `values`.
"""
